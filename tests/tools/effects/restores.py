"""Moves random subscriptions to a server with another number of partitions, in the middle of their accidents.

    restores.py BINARY FIRST..END -- WORKER COMMAND

The subscriptions of subscriptions.py run for a while. Then the script freezes their task hubs, stores a backup, and restores it.
The kept histories and the holds must be the same, and the subscriptions must finish as if nothing had happened. At the end, a purge
must free the space of all histories.
"""

import base64
import contextlib
import itertools
import json
import random
import re
import subprocess
import sys
import tempfile
import time
import traceback
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from case import STALL_SECONDS
from checker import Violation, require
from hub import Hub
from subscription_programs import is_within
from subscriptions import SubscriptionCase

CASES_PER_SERVER = 8
PARTITION_COUNTS = [1, 2, 3, 5, 8]
# Each history of a subscription has an event of this size. All other rows together are smaller.
EVENT_BYTES = 60_000


@dataclass
class Server:
    binary: str
    grpc: str
    http: str

    def command(self, *arguments: str) -> None:
        subprocess.run([self.binary, *arguments, "--endpoint", f"http://{self.grpc}"], check=True, stdout=subprocess.DEVNULL)

    def row_bytes(self) -> float:
        with urllib.request.urlopen(f"http://{self.http}/metrics") as response:
            return float(re.findall(r"^durahub_store_row_bytes (.*)", response.read().decode(), re.MULTILINE)[0])


@contextlib.contextmanager
def running(command: list[str], **options: Any) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def serving(binary: str, directory: str, partitions: int) -> Iterator[Server]:
    ports = [f"--{it}-addr=127.0.0.1:0" for it in ("grpc", "http", "peer")]
    command = [binary, "serve", "--data-dir", directory, f"--partitions={partitions}", "--exit-when-input-closes", *ports]
    with running(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process, ThreadPoolExecutor(1) as pool:
        addresses = json.loads(next(line for line in process.stdout if '"listening"' in line))
        # A full pipe would block the server.
        pool.submit(process.stdout.read)
        try:
            yield Server(binary, addresses["grpc"], addresses["http"])
        finally:
            process.kill()


class Move:
    def __init__(self, seeds: range, binary: str, worker: list[str], directory: str) -> None:
        self.binary, self.worker, self.directory = binary, worker, directory
        chance = random.Random(seeds.start)
        self.old_partitions, self.new_partitions = chance.sample(PARTITION_COUNTS, 2)
        self.cases = [SubscriptionCase(seed, Hub(None, f"effects{seed}"), directory, seed % 3 == 0) for seed in seeds]
        for case in self.cases:
            case.padding = base64.b85encode(chance.randbytes(EVENT_BYTES)).decode()
        self.views: dict[str, Any] = {}
        self.actions: Counter[str] = Counter()

    def run(self) -> None:
        backups, restored = f"{self.directory}/backups", f"{self.directory}/new"
        with serving(self.binary, f"{self.directory}/old", self.old_partitions) as server:
            for case in self.cases:
                case.hub.address = server.http
                case.hub.send("PUT", "")
            with self.working(server):
                self.for_each(lambda case: self.run_until_frozen(server, case))
            self.for_each(lambda case: self.views.update({case.root: view_of(case)}))
            server.command("backup", "--to", backups)

        options = ["--from", backups, "--data-dir", restored, f"--repartition={self.new_partitions}"]
        subprocess.run([self.binary, "restore", *options], check=True, capture_output=True)
        with serving(self.binary, restored, self.new_partitions) as server:
            for case in self.cases:
                case.hub.address = server.http
            with self.working(server):
                self.for_each(lambda case: self.run_after_restore(server, case))
            check_space(server)

    @contextlib.contextmanager
    def working(self, server: Server) -> Iterator[None]:
        hubs = itertools.chain(*((server.grpc, case.hub.name) for case in self.cases))
        with running([*self.worker, self.directory, *hubs], stdout=subprocess.PIPE) as worker:
            assert worker.stdout.readline().startswith("started"), "the worker did not start"
            yield

    def for_each(self, run: Callable[[SubscriptionCase], None]) -> None:
        def passes(case: SubscriptionCase) -> bool:
            try:
                run(case)
                return True
            except Exception as error:
                problem = str(error) if isinstance(error, Violation) else traceback.format_exc()
                print(f"SEED {case.seed} FAILED: {problem}\n{case.report()}\n", flush=True)
                return False

        with ThreadPoolExecutor(CASES_PER_SERVER) as pool:
            if not all(list(pool.map(passes, self.cases))):
                raise Violation(f"the move from {self.old_partitions} to {self.new_partitions} partitions has failed")

    def run_until_frozen(self, server: Server, case: SubscriptionCase) -> None:
        case.begin()
        case.act_for_a_while()
        server.command("hub", "freeze", case.hub.name)

    def run_after_restore(self, server: Server, case: SubscriptionCase) -> None:
        (histories, held), (new_histories, new_held) = self.views[case.root], view_of(case)
        case.note(f"moved {self.old_partitions} {self.new_partitions}")
        for instance, kept in histories.items():
            require(kept is None or new_histories[instance] == kept, 1, f"the restore has changed the kept histories of {instance}")
            self.actions["moved_histories"] += len(kept or {})
        # A cancellation or a termination can still end an instance of a frozen task hub.
        changed = {it for it in held ^ new_held if not is_within(it, case.checker.stopped)}
        require(not changed, 6, f"the restore has changed the holds of {changed}")
        case.check_health()
        self.actions["moved_holds"] += len(new_held)
        server.command("hub", "unfreeze", case.hub.name)
        case.act_for_a_while()
        case.finish()
        case.clean_up()
        self.actions.update(words[1] for words in case.lines() if words[0] == ">")


def view_of(case: SubscriptionCase) -> tuple[dict[str, Any], set[str]]:
    return case.read_generations(), set(case.held())


def check_space(server: Server) -> None:
    deadline = time.monotonic() + STALL_SECONDS
    while (size := server.row_bytes()) >= EVENT_BYTES:
        require(time.monotonic() < deadline, 6, f"all instances are purged, but the rows still have {size} bytes")
        time.sleep(0.2)


def main() -> None:
    binary, seeds, _, *worker = sys.argv[1:]
    first, end = map(int, seeds.split(".."))
    actions: Counter[str] = Counter()
    for start in range(first, end, CASES_PER_SERVER):
        with tempfile.TemporaryDirectory() as directory:
            move = Move(range(start, min(start + CASES_PER_SERVER, end)), binary, worker, directory)
            move.run()
            actions += move.actions
    print(f"{end - first} programs have passed. Actions: {dict(actions.most_common())}")


main()
