"""Extends the rig of the repairs with holds, kept generations, jobs and `durahub replay`."""

import json
import re
import subprocess
import threading

from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from programs import bug
from rig import DURAHUB, LIMIT, Hub, until


class HoldHub(Hub):
    @property
    def endpoint(self):
        return self._endpoint

    def hold_on(self, entries="bugs"):
        self.run(f"hub set default --hold-on {entries}")

    def keep_generations(self, count):
        self.run(f"hub set default --keep-generations {count}")

    def deploy_bug(self, *orchestrators):
        """Until `deploy_fix`, each call of `meet_bug` throws, and holds its instance."""
        self.hold_on()
        bug().touch()
        self.deploy(*orchestrators)

    def deploy_fix(self, *orchestrators):
        """The new worker also ends the backoff of the held instances."""
        bug().unlink()
        self.deploy(*orchestrators)

    def held(self):
        return self.find("held:yes")

    def await_held(self, *instances):
        until(lambda: set(instances) <= set(self.held()))

    def custom_status(self, instance):
        return json.loads(self.client.get_orchestration_state(instance).serialized_custom_status or "null")

    def health(self, name):
        (row,) = [it for it in self.json("hub health")["names"] if it["name"] == name]
        return row

    def kept_generations(self, instance):
        """The execution ids of the generations that have continued as new."""
        executions = self.json(f"instance executions {instance}")["items"]
        return [it["executionId"] for it in executions if it.get("continuedAsNew")]

    def finish_job(self, words):
        """Creates a job, skips its delay, and returns the finished job."""
        number = self.json(f"job create {words} --yes --no-wait")["number"]
        # A waiting job does not notice that the clock has moved, but a resumed one reads it.
        self.run(f"job pause {number}")
        self.skip("10s")
        self.run(f"job resume {number}")
        until(lambda: self.json(f"job get {number}")["phase"] == "finished")
        return self.json(f"job get {number}")

    def replay(self, words, *orchestrators, unchecked=()):
        """Checks these Python orchestrators. Returns the number of instances that fit, and the reason for each broken one."""

        def start_worker(endpoint):
            worker = DurableTaskSchedulerWorker(**{**self._options, "host_address": endpoint})
            for orchestrator in orchestrators:
                worker.add_orchestrator(orchestrator)
            worker.start()
            self._cleanup.callback(threading.Thread(target=worker.stop).start)

        return self.replay_with(words, start_worker, unchecked)

    def replay_with(self, words, start_worker, unchecked=()):
        """Like `replay`. The function `start_worker` gets the address at which the command waits."""
        options = ["--port=0", "--fail-if-empty", "--output=json", "--endpoint", self.endpoint]
        command = self._spawn(DURAHUB, "replay", *words.split(), *options, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        notice = command.stderr.readline() + command.stderr.readline()
        address = re.search(r"Endpoint=http://([^;]+)", notice)
        assert address, notice
        start_worker(address[1])
        report = json.loads(command.communicate(timeout=LIMIT)[0])
        print(f"$ durahub replay {words} -> {command.returncode}\n{report}")
        assert [it["instanceId"] for it in report["unchecked"]] == list(unchecked)
        assert command.returncode == (1 if report["broken"] else 8 if unchecked else 0)
        return report["fitting"], {it["instanceId"]: it["reason"] for it in report["broken"]}
