"""A cluster on loopback whose disks and links are as slow as those of a cloud. Nodes count from 1."""

import json
import os
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

SOURCES = Path(__file__).parent
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
FIRST_PORTS = {"grpc": 14200, "http": 14220, "peer": 14240, "link": 14260}
SYNC_MS = 2
OPERATIONS_PER_SECOND = 3000
MEGABYTES_PER_SECOND = 125
START_SECONDS = 120


def address(kind: str, node: int) -> str:
    return f"127.0.0.1:{FIRST_PORTS[kind] + node}"


def replace_numbers(path: Path, numbers: Iterable[float]) -> None:
    temporary = path.with_suffix(".new")
    temporary.write_text(" ".join(map(str, numbers)))
    temporary.rename(path)


def is_ready(node: int) -> bool:
    try:
        HTTP.open(f"http://{address('http', node)}/readyz", timeout=3).close()
    except OSError:
        return False
    return True


def report_of(bench: subprocess.Popen[bytes], after_seconds: float | None = None) -> Any:
    """Waits for the end of a benchmark, or ends it after a time."""
    if after_seconds is not None:
        time.sleep(after_seconds)
        bench.send_signal(signal.SIGINT)
    return json.loads(bench.communicate()[0])


class Cluster:
    """All processes end with `stack`. Without a round trip, the nodes connect directly."""

    def __init__(
        self, stack: ExitStack, program: str, nodes: int, round_trip_ms: float = 0, partitions: int = 8, flags: Iterable[str] = ()
    ) -> None:
        self.flags = list(flags)
        self.stack = stack
        self.program = program
        self.nodes = range(1, nodes + 1)
        self.round_trip_ms = round_trip_ms
        self.partitions = partitions
        if any(map(is_ready, self.nodes)):
            raise RuntimeError("the nodes of another run still use the ports; stop them")
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        compiler = ["cc", "-O2", "-Wall", "-shared", "-fPIC"]
        subprocess.run([*compiler, "-o", self.folder / "disk.so", SOURCES / "disk.c", "-lm"], check=True)
        if round_trip_ms:
            self.start_links()
        self.processes = {node: self.start_node(node) for node in self.nodes}
        for node in self.nodes:
            self.wait_until_ready(node)
        # The controller moves leaders until they are balanced.
        terms = 0
        while nodes > 1 and terms != (terms := self.terms()):
            time.sleep(6)

    def wait_until_ready(self, node: int) -> None:
        deadline = time.monotonic() + START_SECONDS
        while not is_ready(node):
            if time.monotonic() > deadline:
                raise RuntimeError((self.folder / f"log{node}").read_text())
            time.sleep(0.1)

    def add_process(self, node: int) -> None:
        """Starts a node again, or lets a further one join."""
        self.processes[node] = self.start_node(node)
        self.wait_until_ready(node)

    def spawn(self, command: list[str], **options: Any) -> subprocess.Popen[bytes]:
        process = self.stack.enter_context(subprocess.Popen(command, **options))
        self.stack.callback(process.kill)
        return process

    def start_links(self) -> None:
        subprocess.run(["go", "build", "-o", self.folder / "link", SOURCES / "link.go"], check=True)
        self.set_extra_round_trips({})
        ports = [f"{FIRST_PORTS['link'] + node}:{FIRST_PORTS['peer'] + node}" for node in self.nodes]
        self.spawn([f"{self.folder}/link", f"{self.folder}/delays", *ports])

    def start_node(self, node: int) -> subprocess.Popen[bytes]:
        command = [self.program, "serve", f"--data-dir={self.folder}/data{node}", f"--partitions={self.partitions}"]
        command += [f"--{kind}-addr={address(kind, node)}" for kind in ("grpc", "http", "peer")]
        command += ["--task-hubs=default,busy", *self.flags]
        if node not in self.nodes:
            command.append(f"--join={address('peer', 1)}")
        elif len(self.nodes) > 1:
            kind = "link" if self.round_trip_ms else "peer"
            members = ",".join(f"{member}={address(kind, member)}" for member in self.nodes)
            command += [f"--node-id={node}", f"--initial-cluster={members}", f"--advertise-peer={address(kind, node)}"]
        self.set_sync_time(node, SYNC_MS)
        variables = {
            "LD_PRELOAD": f"{self.folder}/disk.so",
            "DISK_MODEL": f"{self.folder}/disk{node}",
            "SOURCE_ADDRESS": f"127.0.1.{node}",
        }
        with (self.folder / f"log{node}").open("a") as log:
            return self.spawn(command, stdout=log, stderr=log, env=os.environ | variables)

    def set_sync_time(self, node: int, milliseconds: float) -> None:
        replace_numbers(self.folder / f"disk{node}", [milliseconds, OPERATIONS_PER_SECOND, MEGABYTES_PER_SECOND])

    def set_extra_round_trips(self, milliseconds: dict[int, float]) -> None:
        # A round trip passes the delay of each of its two nodes twice.
        delays = (self.round_trip_ms / 4 + milliseconds.get(node, 0) / 2 for node in self.nodes)
        replace_numbers(self.folder / "delays", delays)

    def run(self, *words: str) -> bytes:
        return subprocess.check_output([self.program, *words, f"--endpoint=http://{address('grpc', 1)}"])

    def status(self) -> Any:
        return json.loads(self.run("cluster", "status", "--output=json"))

    def terms(self) -> int:
        return sum(partition["term"] for partition in self.status()["partitions"])

    def cpu_seconds(self) -> float:
        """The CPU time of all nodes so far."""
        ticks = 0
        for process in self.processes.values():
            user, system = Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
            ticks += int(user) + int(system)
        return ticks / os.sysconf("SC_CLK_TCK")

    def bench(
        self,
        in_flight: int,
        instances: int = 1_000_000,
        workers: int = 1,
        node: int = 1,
        hub: str = "default",
        load: str = "sequence",
    ) -> subprocess.Popen[bytes]:
        command = [self.program, "bench", load, f"--endpoint=http://{address('grpc', node)}", f"--task-hub={hub}"]
        command += [f"--concurrency={in_flight}", f"--instances={instances}", f"--workers={workers}"]
        return self.spawn([*command, "--timeout=300", "--output=json"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
