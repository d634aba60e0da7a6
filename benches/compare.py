#!/usr/bin/env python3
"""Compares the speed of durahub binaries with a baseline, end to end, and prints a Markdown table.

Each run starts new servers with empty data folders. The binaries alternate, so a change of the machine's speed
affects all. The baseline binary always generates the load. Linux only. See README.md in this folder.
"""

import argparse
import contextlib
import http.client
import json
import math
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

RATE, CPU, P50, P99 = "orchestrations/s", "server CPU, ms", "p50, ms", "p99, ms"
DISK, MEMORY, PEAK = "disk, KiB", "memory, MiB", "highest memory, MiB"
STEP_RATE, STEP_CPU = "activities/s", "server CPU per activity, ms"

# The figures of each run of one binary.
Runs = list[dict[str, float]]


@dataclass
class Cell:
    """One measured situation, and the figures that the table shows for it."""

    in_flight: int
    instances: int
    figures: tuple
    nodes: int = 1
    workload: str = "sequence"
    # Number of orchestrations that wait in the same task hub, because no worker accepts their name.
    backlog: int = 0
    # Size of their inputs, which are random. With inputs, the disk space counts per waiting orchestration.
    backlog_input: int = 0
    activities: int = 5
    payload: int = 100
    # Number of tenants that wait for a limit per tenant. With tenants, the load has a limit too.
    tenants: int = 0
    memory_budget: str = "auto"


CELLS = {
    "one-client": Cell(1, 500, (P50, CPU)),
    "100": Cell(100, 8_000, (RATE, CPU, P99)),
    "256": Cell(256, 8_000, (RATE, CPU, P99)),
    "fanout": Cell(100, 2_500, (RATE, CPU), workload="fanout", activities=20),
    "three-nodes": Cell(100, 4_000, (RATE, CPU), nodes=3),
    "three-nodes-one-client": Cell(1, 200, (P50,), nodes=3),
    "60000": Cell(256, 60_000, (RATE, CPU, DISK, MEMORY)),
    "backlog": Cell(100, 20_000, (RATE, CPU, MEMORY), backlog=100_000),
    **{f"sequence-{n}": Cell(1, 5_000 // n, (STEP_CPU,), activities=n) for n in (100, 1_000, 5_000)},
    **{
        f"fanout-{n}": Cell(1, 20_000 // n, (STEP_RATE, STEP_CPU), workload="fanout", activities=n)
        for n in (2_000, 20_000)
    },
    "long-histories": Cell(1_000, 1_000, (PEAK, STEP_CPU), activities=30, payload=5_000, memory_budget="512MiB"),
    "payloads": Cell(20, 200, (RATE, CPU), payload=100_000),
    "stored-payloads": Cell(1, 1, (DISK,), backlog=300, backlog_input=1_000_000),
    **{f"tenants-{n}": Cell(8, 500, (STEP_CPU,), activities=1, tenants=n) for n in (1, 2_000, 20_000)},
}
PARTITIONS = 8
START_SECONDS = 60
# A figure counts as a regression if its median is worse by this fraction.
TOLERANCE = 0.05


def address(node, port):
    return f"127.0.0.1:19{node}{port}"


def wait_until_balanced(nodes):
    """Waits until each node is ready and leads its share of the partitions."""
    deadline = time.monotonic() + START_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            led = []
            for node in nodes:
                urllib.request.urlopen(f"http://{address(node, 82)}/readyz").close()
                with urllib.request.urlopen(f"http://{address(node, 82)}/metrics") as page:
                    led.append(sum(map(int, re.findall(rb"(?m)^durahub_partitions_led (\d+)", page.read()))))
            if sum(led) == PARTITIONS and max(led) - min(led) <= 1:
                return
        time.sleep(0.1)
    sys.exit(f"the servers are not ready after {START_SECONDS} s")


@contextlib.contextmanager
def servers(binary, count, memory_budget: str = "auto"):
    """Runs a cluster. Yields the process ids and the folder that contains the data folders."""
    nodes = range(1, count + 1)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="durahub-compare-")))
        pids = []
        for node in nodes:
            command = [binary, "serve", "--data-dir", folder / str(node), "--partitions", str(PARTITIONS)]
            command += ["--grpc-addr", address(node, 80), "--http-addr", address(node, 82)]
            command += ["--peer-addr", address(node, 83), "--memory-budget", memory_budget]
            if count > 1:
                members = ",".join(f"{member}={address(member, 83)}" for member in nodes)
                command += ["--node-id", str(node), "--initial-cluster", members]
            process = stack.enter_context(
                subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            )
            stack.callback(process.kill)
            pids.append(process.pid)
        wait_until_balanced(nodes)
        yield pids, folder


def cpu_seconds(pids):
    fields = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids)
    return sum(int(it[11]) + int(it[12]) for it in fields) / os.sysconf("SC_CLK_TCK")


def resident_mib(pid, field: str = "VmRSS"):
    return int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024


def disk_kib(folder):
    return int(subprocess.run(["du", "-sk", "--exclude=reserve", folder], capture_output=True).stdout.split()[0])


def generate_load(generator, cell):
    command = [generator, "bench", cell.workload, "--endpoint", f"http://{address(1, 80)}", "--task-hub", "default"]
    command += ["--instances", str(cell.instances), "--concurrency", str(cell.in_flight), "--output", "json"]
    command += ["--activities", str(cell.activities), "--payload", str(cell.payload), "--timeout", "600"]
    run = subprocess.run(command, capture_output=True, text=True)
    if run.returncode != 0:
        sys.exit(f"the load has failed:\n{run.stdout}\n{run.stderr}")
    return json.loads(run.stdout)


def start_waiting(count: int, request: Callable[[int], dict], connections: int = 20) -> None:
    def start_share(first: int) -> None:
        connection = http.client.HTTPConnection(address(1, 82))
        for number in range(first, count, connections):
            connection.request("POST", "/api/v1/hubs/default/orchestrations", json.dumps(request(number)))
            response = connection.getresponse()
            if response.read() and response.status != 201:
                sys.exit(f"a start of the backlog has failed with the status {response.status}")

    with ThreadPoolExecutor(connections) as threads:
        list(threads.map(start_share, range(connections)))


def create_tenants(generator: str, count: int) -> None:
    for words in ("limit --orchestration BenchEvents --per-tag tenant --pause", "rule --activity BenchStep --concurrent 5"):
        command = [generator, "hub", *words.split(), "default", "--endpoint", f"http://{address(1, 80)}"]
        subprocess.run(command, check=True, capture_output=True)
    start_waiting(count, lambda number: {"name": "BenchEvents", "tags": {"tenant": str(number)}})
    # An orchestration meets its limit only when a worker is connected.
    generate_load(generator, Cell(8, 50, (), activities=1))


def measure(binary, generator, cell):
    with servers(binary, cell.nodes, cell.memory_budget) as (pids, folder):
        text = {"input": f'"{os.urandom(cell.backlog_input // 2 - 1).hex()}"'} if cell.backlog_input else {}
        start_waiting(cell.backlog, lambda _: {"name": "Waiting", **text})
        if cell.tenants:
            create_tenants(generator, cell.tenants)
        before = cpu_seconds(pids)
        report = generate_load(generator, cell)
        cpu = (cpu_seconds(pids) - before) * 1000 / cell.instances
        return {
            RATE: report["orchestrations_per_second"],
            STEP_RATE: report["orchestrations_per_second"] * cell.activities,
            CPU: cpu,
            STEP_CPU: cpu / cell.activities,
            P50: report["latency_ms"]["p50"],
            P99: report["latency_ms"]["p99"],
            DISK: disk_kib(folder) / (cell.backlog if cell.backlog_input else cell.instances),
            MEMORY: max(map(resident_mib, pids)),
            PEAK: max(resident_mib(pid, "VmHWM") for pid in pids),
        }


def is_regression(figure, ratios):
    """Whether the median is worse than the tolerance, and chance cannot explain the worse pairs (sign test, 5 %)."""
    costs = [1 / ratio if figure in (RATE, STEP_RATE) else ratio for ratio in ratios]
    worse = sum(cost > 1 for cost in costs)
    chance = sum(math.comb(len(costs), count) for count in range(worse, len(costs) + 1)) / 2 ** len(costs)
    return statistics.median(costs) >= 1 + TOLERANCE and chance < 0.05


def measure_in_turns(baseline: str, candidates: list[str], cell: Cell, pairs: int) -> tuple[Runs, list[Runs]]:
    """Returns the runs of the baseline, and the runs of each candidate."""
    old: Runs = []
    new: list[Runs] = [[] for _ in candidates]
    order = list(zip(candidates, new, strict=True))
    # In the middle, the baseline runs as close in time to each candidate as it can.
    order.insert(len(order) // 2, (baseline, old))
    for _ in range(pairs):
        for binary, runs in order:
            runs.append(measure(binary, baseline, cell))
        order.reverse()
    return old, new


def median_text(runs: Runs, figure: str) -> str:
    median = statistics.median(run[figure] for run in runs)
    return f"{median:.0f}" if median >= 100 else f"{median:.2f}"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("baseline", help="path of the binary from before the change")
    parser.add_argument("candidates", nargs="+", help="path of the binary with the change; each adds three columns")
    parser.add_argument("--pairs", type=int, default=5, help="runs of each binary per cell (default: 5)")
    parser.add_argument("--cells", nargs="+", choices=CELLS, default=CELLS, help="cells to measure (default: all)")
    args = parser.parse_args()

    print("| Cell | Figure | Baseline |" + " Candidate | Ratio | Lowest and highest ratio |" * len(args.candidates))
    print("| --- | --- | --: |" + " --: | --: | --- |" * len(args.candidates))
    has_regression = False
    for name in args.cells:
        cell = CELLS[name]
        old, candidates = measure_in_turns(args.baseline, args.candidates, cell, args.pairs)
        for figure in cell.figures:
            columns = [name, figure, median_text(old, figure)]
            for new in candidates:
                ratios = [after[figure] / before[figure] for before, after in zip(old, new)]
                columns += [median_text(new, figure), f"{statistics.median(ratios):.2f}"]
                columns += [f"{min(ratios):.2f} to {max(ratios):.2f}"]
                if is_regression(figure, ratios):
                    columns[-1] += " **regression**"
                    has_regression = True
            print("|", " | ".join(columns), "|", flush=True)
    sys.exit(int(has_regression))


if __name__ == "__main__":
    main()
