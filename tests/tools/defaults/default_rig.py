"""Extends the rig of the holds with restarts, logs and metrics, and with workers that know only some names and state none."""

import json
import re
import subprocess
import threading
import urllib.request

from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from hold_rig import HoldHub
from rig import DURAHUB, LIMIT, environment


class DefaultHub(HoldHub):
    def __init__(self, cleanup, directory, *flags):
        self.directory = directory
        super().__init__(cleanup, flags)

    def serve(self, *flags):
        # The usual umask lets all users read a new file.
        with (self.directory / "server.log").open("a") as log:
            super().serve(*flags, stderr=log, umask=0o022)
        self.dashboard = next(found[1] for line in self.server.stdout if (found := re.search(r"Dashboard +(\S+)", line)))

    def stop(self):
        self.server.kill()
        self.server.wait()

    def offline(self, words, code=0):
        """Like `run`, for a command that needs no server."""
        options = {"env": environment(), "stdin": subprocess.DEVNULL, "umask": 0o022, "timeout": LIMIT}
        ended = subprocess.run([DURAHUB, *words.split()], capture_output=True, text=True, **options)
        assert ended.returncode == code, ended
        return ended.stdout + ended.stderr

    def log(self):
        return (self.directory / "server.log").read_text()

    def rest(self, method, path, body=None):
        url, headers = f"{self.dashboard}/api/v1/hubs/default{path}", {"Content-Type": "application/json"}
        request = urllib.request.Request(url, body and json.dumps(body).encode(), headers, method=method)
        with urllib.request.urlopen(request, timeout=LIMIT) as response:
            return json.loads(response.read() or "null")

    def metric(self, beginning):
        with urllib.request.urlopen(f"{self.dashboard}/metrics", timeout=LIMIT) as response:
            lines = response.read().decode().splitlines()
        return sum(float(it.split()[-1]) for it in lines if it.startswith(beginning))

    def new_worker(self, **options):
        worker = DurableTaskSchedulerWorker(**self._options | options)
        self._cleanup.callback(threading.Thread(target=worker.stop).start)
        self._cleanup.callback(self.ledger.slow.clear)
        return worker

    def add_worker(self, orchestrators=(), activities=(), entities=(), **options):
        """An activity is a function, or a name for the ledger."""
        worker = self.new_worker(**options)
        for it in orchestrators:
            worker.add_orchestrator(it)
        for it in activities:
            worker.add_activity(self.ledger.activity(it) if isinstance(it, str) else it)
        for it in entities:
            worker.add_entity(it)
        worker.start()

    def workers(self):
        return self.metric("durahub_worker_streams")

    def write(self, name, text):
        file = self.directory / name
        file.write_text(text)
        return file

    def apply(self, text, options="", code=0):
        return self.run(f"hub apply {self.write('hub.toml', text)} --task-hub default {options}", code)

    def count(self, conditions):
        return self.json(f"instance list {conditions} --count")["count"]

    def executions(self, instance):
        return self.json(f"instance executions {instance}")["items"]
