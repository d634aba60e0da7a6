"""Worker processes that run the subscription of the manual, in Python, JavaScript or Java.

Each worker gives the unchanged orchestrator a context with two additions:

- It looks up the price of a plan before each bill. The version `broken` has no price for the plan `legacy`.
- It follows a `Calendar`, because a cluster cannot skip time.

`SDKS` names the directory in which `tests/install-tools` has installed the SDKs.
"""

import os
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from dataclasses import dataclass
from datetime import date
from pathlib import Path

from rig import environment

HERE = Path(__file__).parent
EXAMPLES = HERE.parents[2] / "examples"
PERIOD_SECONDS = 30 * 24 * 3600
EPOCH = date(1970, 1, 1)


@dataclass
class Calendar:
    """Shows the first of January 1970 at the Unix time `start`, and runs `speed` times as fast as the real clock."""

    start: int = 0
    speed: int = 1

    def beginning(self, due):
        """The Unix time at which this day begins."""
        return self.start + (due - EPOCH).total_seconds() / self.speed


def build_python(_):
    return [sys.executable, "-u", HERE / "subscription_worker.py"]


def build_javascript(directory):
    modules = Path(os.environ["SDKS"], "javascript/node_modules")
    sources = [EXAMPLES / f"typescript/src/{it}.ts" for it in ("subscription", "connection")]
    subprocess.run([modules / ".bin/tsc", "--noCheck", "--target", "es2022", "--outDir", directory, *sources], cwd=directory, check=True)
    (directory / "node_modules").symlink_to(modules)
    (directory / "package.json").write_text('{"type": "module"}')
    return ["node", shutil.copy(HERE / "subscription_worker.mjs", directory)]


def build_java(directory):
    libraries = Path(os.environ["SDKS"], "java/target/dependency/*")
    sources = ["-sourcepath", EXAMPLES / "java/src/main/java", HERE / "SubscriptionWorker.java"]
    subprocess.run(["javac", "-cp", libraries, "-d", directory, *sources], check=True)
    return ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{directory}:{libraries}", "orders.SubscriptionWorker"]


BUILDS = {"python": build_python, "javascript": build_javascript, "java": build_java}


class Workers:
    def __init__(self, command, directory, cleanup):
        self.calendar = Calendar()
        self._command, self._cleanup, self._deployed = command, cleanup, None
        self._log = directory / "workers.log"
        cleanup.callback(lambda: print(self._log.read_text()[-3000:]))

    def start(self, version, endpoint):
        command = [*self._command, version, str(self.calendar.start), str(self.calendar.speed)]
        variables = environment() | {"DURAHUB_ENDPOINT": f"http://{endpoint}", "PYTHONPATH": str(EXAMPLES / "python")}
        with self._log.open("a") as log:
            process = subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=log, stderr=log)
        self._cleanup.enter_context(process)
        self._cleanup.callback(process.kill)
        return process

    def deploy(self, version, endpoint):
        """Kills the worker of the last deploy, and starts another one."""
        if self._deployed:
            self._deployed.kill()
            self._deployed.wait()
        self._deployed = self.start(version, endpoint)

    def bills(self):
        """For each customer and first day of a period, the plan of each attempt to bill it."""
        bills = defaultdict(dict)
        for customer, due, plan in re.findall(r"Billed ([\w-]+)/([\d-]+) for the plan (\w+)\.", self._log.read_text()):
            bills[customer].setdefault(date.fromisoformat(due), []).append(plan)
        return bills
