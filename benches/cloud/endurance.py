#!/usr/bin/env python3
"""Runs three nodes with 512 MiB on the modelled cloud disk, under a steady load and a retention.

They store backups, one restarts, and one dies and is replaced. The number of orders is reached after a third of the time.
Exits with 1 if an order was lost, if a leader has changed without a fault, or if a call has waited for more than two seconds
without an election. It also prints the pauses of the machine, which can cause both.

    benches/cloud/endurance.py target/release/durahub
"""

import argparse
import json
import re
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from rig import HTTP, Cluster, address, report_of

MIB = 1 << 20
BATCH_SECONDS = 10
LONGEST_WAIT_SECONDS = 2
# These instances are spread over all partitions.
PROBES = 64
REPORTS = 18
# The leaders count as balanced if none has moved for this time.
BALANCED_SECONDS = 30
PAUSE_SECONDS = 0.3


def say(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, flush=True)


def run_orders(cluster: Cluster, rate: float, done: threading.Event) -> bool:
    """Returns whether all orders have had their expected end."""
    is_right = True
    while not done.is_set():
        began = time.monotonic()
        bench = cluster.bench(in_flight=30, instances=round(rate * BATCH_SECONDS), load="orders")
        report = report_of(bench)
        if bench.returncode != 0:
            say(f"orders have failed or were lost: {report}")
            is_right = False
        done.wait(began + BATCH_SECONDS - time.monotonic())
    return is_right


def start_probe(number: int) -> None:
    """After the first time, the partition's log decides that the instance exists."""
    body = json.dumps({"name": "Probe", "inputValue": number}).encode()
    url = f"http://{address('http', 1)}/api/v1/hubs/busy/orchestrations/probe-{number % PROBES}"
    while True:
        try:
            HTTP.open(urllib.request.Request(url, body, {"content-type": "application/json"}, method="PUT")).close()
            return
        except urllib.error.HTTPError as error:
            if error.code == 409:
                return
            if error.code < 500:
                raise
            time.sleep(0.05)


def watch_waits(cluster: Cluster, done: threading.Event) -> bool:
    """Returns whether each long wait has had an election."""
    is_right, longest, number, terms = True, 0.0, 0, cluster.terms()
    while not done.wait(0.05):
        number += 1
        began = time.monotonic()
        start_probe(number)
        seconds = time.monotonic() - began
        if seconds > LONGEST_WAIT_SECONDS or number % PROBES == 0:
            terms, earlier_terms = cluster.terms(), terms
            if seconds > LONGEST_WAIT_SECONDS:
                say(f"a call has waited for {seconds:.1f} s, with {terms - earlier_terms} elections")
                is_right = is_right and terms > earlier_terms
                continue
        longest = max(longest, seconds)
    say(f"the other calls have waited for up to {longest:.2f} s")
    return is_right


def watch_elections(cluster: Cluster, has_fault: threading.Event, done: threading.Event) -> bool:
    """Returns whether the leaders have changed only because of the faults."""
    is_right, terms = True, cluster.terms()
    while not done.wait(5):
        terms, earlier_terms = cluster.terms(), terms
        if terms > earlier_terms and not has_fault.is_set():
            say(f"{terms - earlier_terms} elections without a fault")
            is_right = False
    return is_right


def watch_pauses(done: threading.Event) -> None:
    earlier = time.monotonic()
    while not done.wait(0.02):
        now = time.monotonic()
        if now - earlier > PAUSE_SECONDS:
            say(f"the machine has paused for {now - earlier:.1f} s")
        earlier = now


def describe(cluster: Cluster, node: int) -> str:
    metrics = HTTP.open(f"http://{address('http', node)}/metrics").read().decode()
    sizes = {name: float(value) / MIB for name, value in re.findall(r"^durahub_store_(\w+)_bytes (\S+)", metrics, re.MULTILINE)}
    status = Path(f"/proc/{cluster.processes[node].pid}/status").read_text()
    memory = int(status.split("RssAnon:")[1].split()[0]) / 1024
    return f"node {node}: {sizes['row']:.0f} live, {sizes['size']:.0f} files, {sizes['cold_dead']:.0f} dead, {memory:.0f} memory"


def restart(cluster: Cluster) -> None:
    cluster.processes[2].terminate()
    cluster.processes[2].wait()
    cluster.add_process(2)


def replace(cluster: Cluster) -> None:
    cluster.processes.pop(3).kill()
    time.sleep(10)
    cluster.run("cluster", "remove-node", "3", "--yes")
    while any(node["node"] == 3 for node in cluster.status()["nodes"]):
        time.sleep(1)
    cluster.add_process(4)


def wait_until_balanced(cluster: Cluster) -> None:
    """After a fault, the controller copies partitions and moves leaders."""
    while any(sum(replica["voter"] for replica in partition["replicas"]) < 3 for partition in cluster.status()["partitions"]):
        time.sleep(1)
    terms = 0
    while terms != (terms := cluster.terms()):
        time.sleep(BALANCED_SECONDS)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", help="an optimized build of durahub")
    parser.add_argument("--minutes", type=float, default=90)
    parser.add_argument("--orders", type=int, default=250_000)
    options = parser.parse_args()
    seconds = round(options.minutes * 60)
    retention = seconds // 3
    faults: dict[int, Callable[[Cluster], None]] = {REPORTS * 4 // 9: restart, REPORTS * 6 // 9: replace}

    with ExitStack() as stack:
        backups = stack.enter_context(tempfile.TemporaryDirectory())
        flags = ["--memory-budget=512MiB", f"--backup-to={backups}", "--backup-keep=2"]
        flags += [f"--backup-every={seconds // 6}s", f"--retention-completed={retention}s", f"--retention-failed={retention}s"]
        cluster = Cluster(stack, options.program, nodes=3, flags=flags)
        pool, done = stack.enter_context(ThreadPoolExecutor()), threading.Event()
        stack.callback(done.set)
        has_fault = threading.Event()
        pool.submit(watch_pauses, done)
        checks = [
            pool.submit(run_orders, cluster, options.orders / retention, done),
            pool.submit(watch_waits, cluster, done),
            pool.submit(watch_elections, cluster, has_fault, done),
        ]
        began = time.monotonic()
        for step in range(1, REPORTS + 1):
            time.sleep(max(0, began + seconds * step / REPORTS - time.monotonic()))
            say("MiB of " + "; ".join(describe(cluster, node) for node in cluster.processes))
            if fault := faults.get(step):
                say(fault.__name__)
                has_fault.set()
                fault(cluster)
                wait_until_balanced(cluster)
                has_fault.clear()
                say("the fault is over")
        done.set()
        is_right = all(check.result() for check in checks)
        say(f"{len(list(Path(backups).iterdir()))} backups are stored")
    sys.exit(0 if is_right else 1)


if __name__ == "__main__":
    main()
