"""A server process, the commands that talk to it, and its use of the machine."""

import contextlib
import json
import os
import re
import signal
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

MIB = 1 << 20
# The memory of a pod in the Helm chart.
BUDGET_MIB = 2048


@dataclass
class Setup:
    server: Path
    # The program for the load and for all commands.
    client: Path
    folder: Path
    instances: int
    # Kills the processes at the end.
    cleanup: contextlib.ExitStack

    def spawn(self, *words: str | Path, log: str) -> subprocess.Popen[bytes]:
        with (self.folder / f"{log}.log").open("ab") as errors:
            process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process


@dataclass
class Cost:
    seconds: float = 0
    cpu_seconds: float = 0
    # Reads count system calls, so they include the cache of the kernel.
    read_bytes: int = 0
    written_bytes: int = 0
    peak_mib: int = 0


def output_of(process: subprocess.Popen[bytes]) -> str:
    output = process.communicate()[0].decode()
    if process.returncode != 0:
        raise RuntimeError(f"{process.args!r} has ended with {process.returncode}: {output}")
    return output


def peer_address(number: int) -> str:
    return f"127.0.0.1:{18003 + 10 * number}"


class Node:
    def __init__(self, setup: Setup, number: int, *flags: str) -> None:
        self.setup = setup
        self.number = number
        self.flags = flags
        self.folder = setup.folder / f"node{number}"
        self.grpc = f"127.0.0.1:{18000 + 10 * number}"
        self.http = f"127.0.0.1:{18002 + 10 * number}"
        # The highest memory of all its processes, since the beginning of the last measurement.
        self.peak_mib = 0

    def launch(self) -> None:
        ports = [f"--grpc-addr={self.grpc}", f"--http-addr={self.http}", f"--peer-addr={peer_address(self.number)}"]
        flags = [f"--data-dir={self.folder}", f"--memory-budget={BUDGET_MIB}MiB", *ports, *self.flags]
        self.began = time.monotonic()
        self.process = self.setup.spawn(self.setup.server, "serve", *flags, log=self.folder.name)
        threading.Thread(target=self.watch_memory, args=[self.process.pid], daemon=True).start()

    def wait_until_ready(self) -> None:
        self.wait_for("is ready", lambda: bool(self.get("/readyz")))

    def start(self) -> None:
        self.launch()
        self.wait_until_ready()

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.process.send_signal(how)
        self.process.wait()

    def wait_for(self, what: str, condition: Callable[[], bool], pause: float = 0.2) -> None:
        deadline = time.monotonic() + 3600
        while self.process.poll() is None and time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                if condition():
                    return
            time.sleep(pause)
        raise RuntimeError(f"waited in vain until node {self.number} {what}")

    def get(self, path: str) -> str:
        with urllib.request.urlopen(f"http://{self.http}{path}", timeout=600) as response:
            return str(response.read().decode())

    def metric(self, name: str) -> float:
        """Returns 0 for a metric that this version lacks."""
        found = re.search(rf"^{name} (\S+)", self.get("/metrics"), re.MULTILINE)
        return float(found[1]) if found else 0

    def begin(self, *words: str) -> subprocess.Popen[bytes]:
        return self.setup.spawn(self.setup.client, *words, f"--endpoint={self.grpc}", log="commands")

    def run(self, *words: str) -> str:
        return output_of(self.begin(*words))

    def read(self, *words: str) -> Any:
        return json.loads(self.run(*words, "--output=json"))

    def add_orders(self, count: int) -> None:
        self.run("bench", "orders", "--task-hub=default", "--concurrency=256", f"--instances={count}")

    def wait_for_voters(self, voters: set[int]) -> None:
        """Waits until these nodes hold all partitions, and none of them is far behind."""

        def is_complete(group: Any) -> bool:
            lags = {it["node"]: it["lag"] for it in group["replicas"] if it["voter"]}
            return set(lags) == voters and all(lag is not None and lag < 1000 for lag in lags.values())

        def are_complete() -> bool:
            return all(map(is_complete, self.read("cluster", "status")["partitions"]))

        self.wait_for(f"reports the voters {voters}", are_complete, pause=2)

    def watch_memory(self, pid: int) -> None:
        with contextlib.suppress(OSError):
            while found := re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text()):
                self.peak_mib = max(self.peak_mib, int(found[1]) >> 10)
                time.sleep(0.1)

    def total_cost(self) -> Cost:
        """The cost since the start of the process."""
        stat = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        io = dict(line.split(": ") for line in Path(f"/proc/{self.process.pid}/io").read_text().splitlines())
        cpu_seconds = (int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK")
        return Cost(time.monotonic() - self.began, cpu_seconds, int(io["rchar"]), int(io["write_bytes"]), self.peak_mib)

    @contextlib.contextmanager
    def measure(self) -> Iterator[Cost]:
        """Fills the result at the end of the block."""
        self.peak_mib = 0
        before = self.total_cost()
        cost = Cost()
        yield cost
        for name, after in vars(self.total_cost()).items():
            setattr(cost, name, after - getattr(before, name))
        cost.peak_mib = self.peak_mib
