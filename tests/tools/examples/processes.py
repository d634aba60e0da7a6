"""The processes of a run: the nodes of Durahub, and the shop."""

import os
import subprocess
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

import requests

from .plan import DAY
from .rules import Activity

T = TypeVar("T")

# This limit only ends a run that would otherwise hang.
WAIT_SECONDS = 180
# The length of a round for nodes that cannot skip time.
ROUND_SECONDS = 0.5
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("DURAHUB_")}


def until(description: str, check: Callable[[], T | None]) -> T:
    """Calls `check` until its result is true, and returns this result."""
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        if result := check():
            return result
        time.sleep(0.1)
    raise TimeoutError(f"this did not happen in time: {description}")


class Process:
    def __init__(self, command: list[str], variables: dict[str, str], ready_url: str, log: Path) -> None:
        self.command = command
        self.variables = variables
        self.ready_url = ready_url
        self.log = log

    def start(self) -> None:
        with self.log.open("a") as log:
            self.child = subprocess.Popen(self.command, env=ENVIRONMENT | self.variables, stdout=log, stderr=log)

    def is_ready(self) -> bool:
        assert self.child.poll() is None, f"{self.log.stem} has ended:\n{self.log.read_text()[-3000:]}"
        try:
            return requests.get(self.ready_url, timeout=WAIT_SECONDS).status_code < 500
        except requests.ConnectionError:
            return False

    def wait_until_ready(self) -> None:
        until(f"{self.log.stem} is ready", self.is_ready)

    def start_again(self) -> None:
        """Waits for the end of the process, and then for its successor."""
        self.child.wait(WAIT_SECONDS)
        self.start()
        self.wait_until_ready()

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()


class Durahub:
    """Keeps ended instances for one day, and keys for four days. Each node needs three addresses."""

    def __init__(self, program: str, addresses: list[str], is_ephemeral: bool, folder: Path) -> None:
        grpc, http, peers = addresses[0::3], addresses[1::3], addresses[2::3]
        self.program = program
        self.is_ephemeral = is_ephemeral
        self.minutes_to_keep = count(24 * 60)
        # In a cluster, the worker and the web handlers use different nodes.
        self.grpc_url = f"http://{grpc[0]}"
        self.rest_url = f"http://{http[-1]}"

        day = "1d" if is_ephemeral else f"{DAY * ROUND_SECONDS:.0f}s"
        flags = [f"--retention-completed={day}", f"--retention-terminated={day}"]
        if not is_ephemeral:
            flags += [f"--retention-idempotency-keys={4 * DAY * ROUND_SECONDS:.0f}s"]
            flags += ["--overdue-after=30s", "--live-worker-grace=30s"]
        if len(peers) > 1:
            flags += ["--initial-cluster=" + ",".join(f"{number}={peer}" for number, peer in enumerate(peers, 1))]

        self.nodes: list[Process] = []
        for index, peer in enumerate(peers):
            data = folder / f"node{index + 1}"
            command = [program, "serve", f"--node-id={index + 1}", *flags]
            command += [f"--grpc-addr={grpc[index]}", f"--http-addr={http[index]}", f"--peer-addr={peer}"]
            command += ["--ephemeral" if is_ephemeral else f"--data-dir={data}"]
            self.nodes.append(Process(command, {}, f"http://{http[index]}/readyz", data.with_suffix(".log")))

    def run(self, *arguments: str) -> None:
        command = [self.program, *arguments, f"--endpoint={self.grpc_url}"]
        result = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=WAIT_SECONDS)
        assert result.returncode == 0, result

    def pass_time(self, rounds: int) -> None:
        if self.is_ephemeral:
            self.run("time", "advance", f"{rounds * 24 // DAY}h")
            # Retention runs once in a real minute, or after a change of its times.
            self.run("hub", "set", "default", f"--keep-completed={next(self.minutes_to_keep)}m")
        else:
            time.sleep(rounds * ROUND_SECONDS)

    def read_list(self, path: str, **query: str) -> list[Any]:
        """Returns the items of all pages. An instance that retention has deleted has no items."""
        url = f"{self.rest_url}/api/v1/hubs/default{path}"
        items: list[Any] = []
        page = ""
        while page is not None:
            response = requests.get(url, {**query, "limit": "1000", "page": page}, timeout=WAIT_SECONDS)
            body = response.json()
            if body.get("reason") == "INSTANCE_NOT_FOUND":
                return []
            assert response.ok, f"{url}: {body}"
            items += body["items"]
            page = body["next"]
        return items

    def instances(self, conditions: str) -> list[str]:
        return [instance["instanceId"] for instance in self.read_list("/orchestrations", q=conditions)]

    def open_activities(self) -> set[Activity]:
        return {
            (instance.split(":handler:")[0], step["name"])
            for instance in self.instances("status:running")
            for step in self.read_list(f"/orchestrations/{instance}/steps")
            if step["kind"] == "activity" and step["endedAt"] is None
        }
