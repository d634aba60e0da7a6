"""Fills one node, and measures it at a tenth and at the full size."""

import json
import shutil
import signal
import sys
import time
import urllib.parse
from collections.abc import Iterator

from node import MIB, Node, Setup, peer_address

Figures = Iterator[tuple[str, float]]

RARE_NAME = "YearEnd"
RARE_TAG = "order=oldest"
SEARCH_SECONDS = 2


def writes(node: Node, count: int) -> Figures:
    with node.measure() as cost:
        node.add_orders(count)
    yield "new order: CPU, ms", cost.cpu_seconds * 1000 / count
    yield "new order: read, kB", cost.read_bytes / 1000 / count
    yield "new order: written, kB", cost.written_bytes / 1000 / count
    yield "under load: memory, MiB", cost.peak_mib
    yield "live rows, MiB", node.metric("durahub_store_row_bytes") / MIB
    yield "files, MiB", node.metric("durahub_store_size_bytes") / MIB
    yield "estimated memory of the rows, MiB", node.metric("durahub_store_memory_bytes") / MIB


def restart(node: Node, title: str, how: signal.Signals) -> Figures:
    node.stop(how)
    node.peak_mib = 0
    node.start()
    cost = node.total_cost()
    yield f"{title}: seconds", cost.seconds
    yield f"{title}: CPU, s", cost.cpu_seconds
    yield f"{title}: read, MiB", cost.read_bytes / MIB
    yield f"{title}: memory, MiB", cost.peak_mib


def read_pages(node: Node, route: str, words: str) -> int:
    """Returns a count, or the number of matches on the first pages that have 50."""
    page = {"next": ""}
    found = 0
    while page["next"] is not None and (route == "count" or found < 50):
        query = urllib.parse.urlencode({"q": words, "page": page["next"]})
        page = json.loads(node.get(f"/api/v1/hubs/default/{route}?{query}"))
        found += int(page["count"]) if route == "count" else len(page["items"])
    return found


def searches(node: Node) -> Figures:
    for title, route, words in [
        ("one match by tag", "orchestrations", f"tag:{RARE_TAG}"),
        ("one match by name", "orchestrations", f"name:{RARE_NAME}"),
        ("count by name", "count", "name:BenchOrder"),
        ("page of status:failed", "orchestrations", "status:failed"),
        ("page of tag:region=eu status:failed", "orchestrations", "tag:region=eu status:failed"),
    ]:
        # An idle node would begin a compaction, whose CPU time would count.
        node.add_orders(100)
        end = time.monotonic() + SEARCH_SECONDS
        calls = 0
        with node.measure() as cost:
            while time.monotonic() < end:
                if read_pages(node, route, words) == 0:
                    raise RuntimeError(f"{words} has no match")
                calls += 1
        yield f"{title}: CPU, ms", cost.cpu_seconds * 1000 / calls


def backup(node: Node) -> Figures:
    location = node.setup.folder / "backups"
    with node.measure() as cost:
        node.run("backup", f"--to={location}")
    yield "backup: seconds", cost.seconds
    yield "backup: size, MiB", sum(file.stat().st_size for file in location.glob("*/*")) / MIB
    yield "backup: memory, MiB", cost.peak_mib
    shutil.rmtree(location)


def follower(node: Node, number: int) -> Figures:
    new = Node(node.setup, number, f"--join={peer_address(node.number)}")
    with node.measure() as cost:
        new.start()
        rows = 0.99 * node.metric("durahub_store_row_bytes")
        new.wait_for("has all rows", lambda: new.metric("durahub_store_row_bytes") > rows, pause=1)
    yield "new follower: seconds", cost.seconds
    yield "new follower: memory, MiB", new.peak_mib
    yield "new follower: memory of the leader, MiB", cost.peak_mib
    node.run("cluster", "remove-node", str(number), "--yes")
    node.wait_for("is alone", lambda: peer_address(number) not in node.run("cluster", "status"), pause=1)
    new.stop()
    shutil.rmtree(new.folder)


def run(setup: Setup, only_writes: bool) -> None:
    node = Node(setup, 1)
    node.start()
    node.run("instance", "start", RARE_NAME, f"--tag={RARE_TAG}")
    sizes = [setup.instances // 10, setup.instances]
    table: dict[str, list[float]] = {}
    for next_node, size in enumerate(sizes, start=2):
        measured = size // 10
        node.add_orders(max(1, size - measured - read_pages(node, "count", "")))
        steps = [
            writes(node, measured),
            restart(node, "start after a kill", signal.SIGKILL),
            searches(node),
            restart(node, "start", signal.SIGTERM),
            backup(node),
            follower(node, next_node),
        ]
        for step in steps[:1] if only_writes else steps:
            for title, value in step:
                print(f"{size} instances, {title}: {value:.2f}", file=sys.stderr)
                table.setdefault(title, []).append(value)
    node.stop()
    print(f"{'instances':<48}{sizes[0]:>10}{sizes[1]:>10}{'growth':>10}")
    for title, (small, large) in table.items():
        growth = f"{large / small:.2f}" if small else ""
        print(f"{title:<48}{small:>10.2f}{large:>10.2f}{growth:>10}")
