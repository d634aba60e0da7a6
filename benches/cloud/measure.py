#!/usr/bin/env python3
"""Measures a cluster with the disks, links and faults of a cloud. Needs Linux, a C compiler, Go and a dynamically linked program.

    benches/cloud/measure.py target/release/durahub slow-link burst
"""

import argparse
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import datetime
from functools import partial
from pathlib import Path

from rig import Cluster, is_ready, report_of

RATE = "orchestrations_per_second"
SLOW_NODE = 3
ACTIVITIES = 5
LOAD_SECONDS = 35


def starve(cluster: Cluster) -> None:
    def stop_and_go() -> None:
        process = cluster.processes[SLOW_NODE]
        while process.poll() is None:
            process.send_signal(signal.SIGSTOP)
            time.sleep(0.4)
            process.send_signal(signal.SIGCONT)
            time.sleep(0.02)

    threading.Thread(target=stop_and_go, daemon=True).start()


def slow_node(stack: ExitStack, program: str, fault: Callable[[Cluster], None]) -> str:
    cluster = Cluster(stack, program, nodes=3, round_trip_ms=1)
    before = report_of(cluster.bench(in_flight=8), after_seconds=10)
    fault(cluster)
    report_of(cluster.bench(in_flight=8), after_seconds=60)
    after = report_of(cluster.bench(in_flight=8), after_seconds=45)
    result = f"{after[RATE] / before[RATE]:.2f} of the rate, longest orchestration {after['latency_ms']['max']:.0f} ms"
    if (code := cluster.processes[SLOW_NODE].poll()) is not None:
        return f"{result}; the node has ended with {code}"
    node = cluster.status()["nodes"][SLOW_NODE - 1]
    result += f"; the node leads {node['leads']}, ready: {is_ready(SLOW_NODE)}, reason: {node.get('slowReason')}"
    own = report_of(cluster.bench(in_flight=8, node=SLOW_NODE, hub="busy"), after_seconds=20)
    return f"{result}; its own clients have {own[RATE] / before[RATE]:.2f} of the rate"


def burst(stack: ExitStack, program: str) -> str:
    cluster = Cluster(stack, program, nodes=3)
    count = 10_000
    steady = report_of(cluster.bench(in_flight=300, instances=count, workers=20))
    terms = cluster.terms()
    at_once = report_of(cluster.bench(in_flight=count, instances=count, workers=20))
    return (
        f"{at_once['completed']} completed at {at_once[RATE] / steady[RATE]:.2f} of the rate ({steady[RATE]:.0f} per second), "
        f"{cluster.terms() - terms} elections, {at_once['activities_run'] - ACTIVITIES * count} repeated activities, "
        f"{at_once['retries']} repeated calls"
    )


def busy_neighbour(stack: ExitStack, program: str) -> str:
    cluster = Cluster(stack, program, nodes=1)
    alone = report_of(cluster.bench(in_flight=1), after_seconds=5)["latency_ms"]["p50"]
    flood = cluster.bench(in_flight=2000, workers=10, hub="busy")
    time.sleep(5)
    beside = report_of(cluster.bench(in_flight=1), after_seconds=30)["latency_ms"]["p50"]
    rate = report_of(flood, after_seconds=0)[RATE]
    return f"the quiet task hub needs {beside:.0f} ms instead of {alone:.0f}; the busy one completes {rate:.0f} per second"


def cost(stack: ExitStack, program: str, nodes: int, workers: int = 1, partitions: int = 8, round_trip_ms: float = 0) -> str:
    cluster = Cluster(stack, program, nodes, round_trip_ms, partitions)
    latency = report_of(cluster.bench(in_flight=1, instances=30))["latency_ms"]["p50"]
    idle_seconds = 3
    idle_start = cluster.cpu_seconds()
    time.sleep(idle_seconds)
    busy_start = cluster.cpu_seconds()
    idle_cores = (busy_start - idle_start) / idle_seconds

    began = time.monotonic()
    report = report_of(cluster.bench(in_flight=100, instances=3000, workers=workers))
    seconds = cluster.cpu_seconds() - busy_start - idle_cores * (time.monotonic() - began)
    return (
        f"{1000 * seconds / report['completed']:.2f} ms of CPU time for each orchestration, and {idle_cores:.0%} of a core when "
        f"idle; {report[RATE]:.0f} per second; a single one takes {latency:.0f} ms"
    )


def orders(stack: ExitStack, program: str) -> str:
    """Runs long enough for compactions, or for the moves and merges of cold rows."""
    cluster = Cluster(stack, program, nodes=1)
    report = report_of(cluster.bench(in_flight=100, load="orders"), after_seconds=90)
    return f"p99 {report['latency_ms']['p99']:.0f} ms, {report[RATE]:.0f} per second"


def slow_syncs(stack: ExitStack, program: str) -> str:
    """Few partitions make the compactions or moves large and frequent."""
    cluster = Cluster(stack, program, nodes=3, partitions=2)
    for node in cluster.nodes:
        cluster.set_sync_time(node, 100)
    terms = cluster.terms()
    report = report_of(cluster.bench(in_flight=200, load="orders"), after_seconds=120)
    copies = sum(int(folder.suffix[1:]) - 1 for folder in cluster.folder.glob("data*/sled/shard-*"))
    return f"{cluster.terms() - terms} elections during {copies} compactions or moves; {report[RATE]:.0f} per second"


def backup_flags(location: str, interval: str) -> list[str]:
    return [f"--backup-to={location}", f"--backup-continuous={interval}"]


def archive(stack: ExitStack, program: str, interval: str) -> str:
    """Kills a node under load, and restores it."""
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    cluster = Cluster(stack, program, nodes=1, flags=backup_flags(f"{folder}/backups", interval))
    began = time.time()
    report = report_of(cluster.bench(in_flight=100, load="orders"), after_seconds=LOAD_SECONDS)
    result = f"{1000 * cluster.cpu_seconds() / report['completed']:.2f} ms of CPU time for each of {report['completed']} orders"
    if interval == "off":
        return result
    cluster.processes[1].kill()
    killed = time.time()
    command = [program, "restore", f"--from={folder}/backups", f"--data-dir={folder}/restored"]
    printed = subprocess.check_output(command, text=True, stderr=subprocess.DEVNULL)
    seconds = time.time() - killed
    reached = datetime.fromisoformat(printed.split("has reached ")[1].split(".\n")[0]).timestamp()
    size = sum(file.stat().st_size for file in Path(folder).glob("backups/chain*/*"))
    return (
        f"{result}, {size / report['completed'] / 1000:.1f} kB stored for each; {killed - reached:.0f} s are lost; "
        f"the replay is {(reached - began) / seconds:.1f} times as fast as the load"
    )


def cuts(stack: ExitStack, program: str, interval: str) -> str:
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    cluster = Cluster(stack, program, nodes=3, round_trip_ms=1, flags=backup_flags(folder, interval))

    def measure_p99() -> str:
        return f"{report_of(cluster.bench(in_flight=8), after_seconds=LOAD_SECONDS)['latency_ms']['p99']:.0f} ms"

    healthy = measure_p99()
    cluster.set_extra_round_trips({SLOW_NODE: 200})
    return f"p99 {healthy}; {measure_p99()} while a node becomes slow, and {measure_p99()} after that"


CELLS: dict[str, Callable[[ExitStack, str], str]] = {
    "slow-link": partial(slow_node, fault=lambda cluster: cluster.set_extra_round_trips({SLOW_NODE: 200})),
    "slow-cpu": partial(slow_node, fault=starve),
    "slow-disk": partial(slow_node, fault=lambda cluster: cluster.set_sync_time(SLOW_NODE, 2000)),
    "burst": burst,
    "busy-neighbour": busy_neighbour,
    "workers-1": partial(cost, nodes=1),
    "workers-100": partial(cost, nodes=1, workers=100),
    "nodes-3": partial(cost, nodes=3, partitions=14),
    "nodes-5": partial(cost, nodes=5, partitions=14),
    "nodes-7": partial(cost, nodes=7, partitions=14),
    "zones": partial(cost, nodes=3, round_trip_ms=2),
    "orders": orders,
    "slow-syncs": slow_syncs,
    "archive": partial(archive, interval="10s"),
    "no-archive": partial(archive, interval="off"),
    "cuts": partial(cuts, interval="10s"),
    "no-cuts": partial(cuts, interval="off"),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", help="an optimized build of durahub")
    parser.add_argument("cells", nargs="+", choices=CELLS)
    options = parser.parse_args()
    for cell in options.cells:
        with ExitStack() as stack:
            print(f"{cell}: {CELLS[cell](stack, options.program)}", flush=True)


if __name__ == "__main__":
    main()
