"""Three full nodes pass a rolling restart, a kill, a lost volume and a backup, under load and with retention."""

import contextlib
import json
import shutil
import signal
import time
from collections.abc import Iterator

from node import BUDGET_MIB, Node, Setup, output_of, peer_address

# The orders of `default` stay for ever. Retention purges those of this task hub.
EXPIRING = "expiring"


def instance_ids(node: Node) -> set[str]:
    ids: set[str] = set()
    token = ""
    while token is not None:
        page = json.loads(node.get(f"/api/v1/hubs/default/orchestrations?limit=1000&q=tag:region=eu&page={token}"))
        ids.update(it["instanceId"] for it in page["items"])
        token = page["next"]
    return ids


class Drill:
    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        members = ",".join(f"{number}={peer_address(number)}" for number in (1, 2, 3))
        self.nodes = {it: Node(setup, it, f"--node-id={it}", f"--initial-cluster={members}") for it in (1, 2, 3)}
        # Number of the orders in `default` whose result a client has received.
        self.acknowledged = 0

    @contextlib.contextmanager
    def step(self, title: str) -> Iterator[None]:
        began = time.monotonic()
        yield
        peak_mib = max(node.peak_mib for node in self.nodes.values())
        print(f"{title}: {time.monotonic() - began:.0f} s; highest memory so far: {peak_mib} MiB", flush=True)
        if peak_mib > BUDGET_MIB:
            raise RuntimeError("a node has exceeded its memory")

    @contextlib.contextmanager
    def under_load(self, title: str, gateway: int) -> Iterator[None]:
        """The load checks each result, and fails if an instance is lost."""
        words = ["bench", "orders", "--instances=1000000000", "--concurrency=16", "--output=json"]
        loads = [self.nodes[gateway].begin(*words, f"--task-hub={hub}") for hub in ("default", EXPIRING)]
        time.sleep(3)
        with self.step(title):
            yield
        for load in loads:
            load.send_signal(signal.SIGINT)
        report, _ = (json.loads(output_of(load)) for load in loads)
        self.acknowledged += report["completed"]
        print(f"  {report['completed']} orders, the slowest in {report['latency_ms']['max'] / 1000:.1f} s", flush=True)

    def fill(self) -> None:
        for node in self.nodes.values():
            node.launch()
        for node in self.nodes.values():
            node.wait_until_ready()
        self.nodes[1].run("hub", "create", EXPIRING)
        self.nodes[1].run("hub", "set", EXPIRING, "--keep-completed=30s", "--keep-failed=30s")
        with self.step(f"{self.setup.instances} orders"):
            self.nodes[1].add_orders(self.setup.instances)
        self.acknowledged = self.setup.instances

    def cause_faults(self) -> None:
        # Like Kubernetes, the restart waits only until each node is ready.
        for number, gateway in [(3, 1), (2, 1), (1, 2)]:
            with self.under_load(f"restart of node {number}", gateway):
                self.nodes[number].stop()
                self.nodes[number].start()
        with self.under_load("kill -9 of node 2", gateway=1):
            self.nodes[2].stop(signal.SIGKILL)
            self.nodes[2].start()
            self.nodes[1].wait_for_voters({1, 2, 3})
        with self.under_load("lost volume of node 3", gateway=1):
            self.nodes[3].stop(signal.SIGKILL)
            shutil.rmtree(self.nodes[3].folder)
            self.nodes[1].run("cluster", "remove-node", "3", "--yes")
            self.nodes[4] = Node(self.setup, 4, f"--join={peer_address(1)}")
            self.nodes[4].start()
            self.nodes[1].wait_for_voters({1, 2, 4})

    def back_up_and_restore(self) -> None:
        location = self.setup.folder / "backups"
        with self.under_load("backup", gateway=1):
            self.nodes[1].run("backup", f"--to={location}")
        for number in (1, 2, 4):
            self.nodes[number].stop(signal.SIGKILL)
            shutil.rmtree(self.nodes[number].folder)
        self.nodes[5] = Node(self.setup, 5, f"--backup-restore-from={location}")
        with self.step("restore into one node"):
            self.nodes[5].start()

    def check(self, node: int, known: set[str], count: int) -> set[str]:
        ids = instance_ids(self.nodes[node])
        if len(ids) < count or not known <= ids:
            raise RuntimeError(f"node {node} has {len(ids)} of {count} orders, and lacks {len(known - ids)} known ids")
        print(f"node {node} has all {count} acknowledged orders", flush=True)
        return ids


def run(setup: Setup) -> None:
    drill = Drill(setup)
    drill.fill()
    ids = drill.check(3, set(), drill.acknowledged)
    drill.cause_faults()
    before_backup = drill.acknowledged
    ids = drill.check(4, ids, before_backup)
    drill.back_up_and_restore()
    drill.check(5, ids, before_backup)
