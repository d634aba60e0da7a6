"""A server with real workers, an operator's commands, and a ledger of what the activities have done."""

import json
import logging
import os
import re
import subprocess
import threading
import time
from pathlib import Path

import pytest
from durabletask.azuremanaged.client import DurableTaskSchedulerClient
from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from programs import order, shop, undo

DURAHUB = os.environ["DURAHUB"]

# The time limit of each command and each wait, in seconds.
LIMIT = 60

# Exit codes of the command line.
REFUSED, NO_CHANGE = 4, 9

ACTIVITIES = ("reserve", "release", "charge", "refund", "pay", "ship", "report", "ping")


def environment():
    return {name: value for name, value in os.environ.items() if not name.startswith("DURAHUB_")}


def until(condition):
    deadline = time.monotonic() + LIMIT
    while not (value := condition()):
        if time.monotonic() > deadline:
            pytest.fail("the condition has not become true")
        time.sleep(0.03)
    return value


class Ledger:
    """Implements all activities. An entry is the name and the input, such as `pay ann`, or only the name."""

    def __init__(self):
        self.attempts, self.effects = [], []
        # The activities with these names or entries fail, or do not return yet.
        self.down, self.slow = set(), set()

    def activity(self, name):
        def run(_, argument):
            entry = name if argument is None else f"{name} {argument}"
            is_down = self.down & {name, entry}
            self.attempts.append(entry)
            while self.slow & {name, entry}:
                time.sleep(0.03)
            if is_down:
                raise ConnectionError(f"{name} is down")
            self.effects.append(entry)

        run.__name__ = name
        return run

    def of(self, name):
        """The sorted effects of one activity."""
        return sorted(it for it in self.effects if it.split()[0] == name)


def barrier(ctx, _):
    for _ in range(3):
        yield ctx.call_activity("ping")


class Hub:
    """The task hub `default` of a new ephemeral server, whose clock a test can move."""

    def __init__(self, cleanup, flags=("--ephemeral",)):
        self.sdk, self.ledger, self._cleanup = "python", Ledger(), cleanup
        self.serve(*flags)
        # pytest shows what a test has printed only after a failure.
        cleanup.callback(lambda: print(vars(self.ledger)))

    def serve(self, *flags, **options):
        addresses = [f"--{it}-addr=127.0.0.1:0" for it in ("grpc", "http", "peer") if f"--{it}-addr" not in str(flags)]
        self.server = self._spawn(DURAHUB, "serve", *flags, "--exit-when-input-closes", *addresses, stdout=subprocess.PIPE, **options)
        port = next(found[1] for line in self.server.stdout if (found := re.search(r"Endpoint=\S+:(\d+);", line)))
        self._endpoint = f"127.0.0.1:{port}"
        self._options = {"host_address": self._endpoint, "taskhub": "default", "token_credential": None, "secure_channel": False}
        # A logger of the SDK's own would write to pytest's closed output when the worker stops.
        self._options["logger"] = logging.getLogger("sdk")
        self.client = DurableTaskSchedulerClient(**self._options)
        self._cleanup.callback(self.client.close)
        self._cleanup.callback(self.run, "instance list", None)

    def _spawn(self, *command, **options):
        process = subprocess.Popen(command, env=environment(), stdin=subprocess.PIPE, text=True, **options)
        self._cleanup.enter_context(process)
        self._cleanup.callback(process.kill)
        return process

    def deploy(self, *orchestrators, **options):
        """Starts the workers, and returns that of Python, which always runs the activities.

        `programs.mjs` has the orchestrators for JavaScript, and `../sdk/go/repairs.go` those for Go.
        """
        worker = DurableTaskSchedulerWorker(**self._options, **options)
        worker.add_orchestrator(barrier)
        for name in ACTIVITIES:
            worker.add_activity((Ledger() if name == "ping" else self.ledger).activity(name))
        if self.sdk == "python":
            for orchestrator in orchestrators:
                worker.add_orchestrator(orchestrator)
        elif self.sdk == "go":
            self._spawn(Path(os.environ["SDKS"], "go/programs"), "--repairs", self._endpoint)
        else:
            self._spawn("node", Path(__file__).with_name("programs.mjs"), self._endpoint)
        worker.use_work_item_filters()
        worker.start()
        # The next test need not wait for this.
        self._cleanup.callback(threading.Thread(target=worker.stop).start)
        self._cleanup.callback(self.ledger.slow.clear)
        return worker

    def call(self, words):
        command = [DURAHUB, *words.split(), "--endpoint", self._endpoint]
        return subprocess.run(command, env=environment(), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=LIMIT)

    def begin(self, words):
        """Starts a command. Its standard output also has its messages."""
        return self._spawn(DURAHUB, *words.split(), "--endpoint", self._endpoint, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def run(self, words, code=0):
        """Runs a command that must have this exit code, or any with None. Returns all that it has printed."""
        ended = self.call(words)
        text = ended.stdout + ended.stderr
        print(f"$ durahub {words} -> {ended.returncode}\n{text}")
        assert code in (None, ended.returncode), text
        return text

    def json(self, words):
        ended = self.call(f"{words} --output json")
        assert ended.stdout, ended.stderr
        return json.loads(ended.stdout)

    def limit(self, words):
        return self.run(f"hub limit default {words}")

    def rule(self, words):
        return self.run(f"hub rule default {words}")

    def compensate(self, orchestration, handler, events=("failure",)):
        options = " ".join(f"--on-{it} {handler.__name__}" for it in events)
        self.run(f"hub rule default --orchestration {orchestration.__name__} {options} --undoes")

    def start(self, orchestrator, instance, argument=None):
        self.client.schedule_new_orchestration(orchestrator.__name__, instance_id=instance, input=argument)

    def send(self, instance, event, data=None):
        self.client.raise_orchestration_event(instance, event, data=data)

    def status(self, instance):
        state = self.client.get_orchestration_state(instance)
        return state and state.runtime_status.name.lower()

    def end(self, instance):
        """Waits for the end of an instance. Returns its output if it has completed, and otherwise its status."""
        until(lambda: self.status(instance) in ("completed", "failed", "terminated"))
        state = self.client.get_orchestration_state(instance)
        status = state.runtime_status.name.lower()
        return state.get_output() if status == "completed" else status

    def leave_uncompensated(self, parent=shop, handler=undo):
        """Starts `shop`. Its child `order` charges and fails, and then the refund fails. Returns the failed handler."""
        self.ledger.down |= {"ship", "refund"}
        self.compensate(order, handler)
        self.deploy(*{parent, order, handler, undo})
        self.start(parent, "shop")
        assert self.end("order") == "failed"
        return self.handler_of("order")

    def end_after_backoff(self, instance):
        until(lambda: self.skip("1m") and self.status(instance) != "running")
        return self.end(instance)

    def find(self, conditions=""):
        return sorted(it["instanceId"] for it in self.json(f"instance list {conditions}")["instances"])

    def handler_of(self, instance):
        (handler,) = until(lambda: self.find(f"tag:durahub.handler-of={instance} root:yes"))
        return handler

    def steps(self, instance, **wanted):
        steps = self.json(f"instance steps {instance}")["items"]
        return [it for it in steps if wanted.items() <= it.items()]

    def await_step(self, instance, **wanted):
        return until(lambda: self.steps(instance, **wanted))[0]

    def await_backoff(self, instance, activity):
        until(lambda: any(it.get("serverRetries") for it in self.steps(instance, name=activity)))

    def skip(self, duration):
        return self.run(f"time advance {duration}")

    def expire(self, *statuses):
        """Keeps instances with these statuses only for a second. Returns after a whole pass of the retention."""
        self.run(f"hub set default {' '.join(f'--keep-{it} 1s' for it in {'completed', *statuses})} --yes")
        for _ in range(2):
            self.start(barrier, "barrier")
            until(lambda: self.status("barrier") is None)

    def settle(self):
        """Gives a wrong attempt its chance: skips the longest backoff, and sends later work through the same queues."""
        self.skip("6m")
        self.start(barrier, "barrier")
        self.end("barrier")
        self.run("instance purge barrier")

    def reasons(self, words):
        """Previews a repair. Returns the reason or the treatment of each instance."""
        groups = self.json(f"instance repair {words} --dry-run")["groups"]
        return {instance: it["reason"] or it["treatment"] for it in groups for instance in it["instanceIds"]}
