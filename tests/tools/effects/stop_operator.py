"""The requests of the kind `stops`. Each accepted one goes into the journal, together with its preview."""

import contextlib
import time

from race_driver import STALL_SECONDS, Hang
from race_journal import Note
from race_operator import Operator
from race_oracle import GOOD_ENDS
from stop_journal import Command, Doubt, Stop, StopRequest, Withdrawal, counted_turns, current_children
from stop_programs import WITHDRAWN

# The longest wait for a message to a descendant. A stop that takes longer does not count for that descendant.
SPREAD_SECONDS = 10
JOB_ACTIONS = {"to_end": "reset"}


def treatments_in(preview):
    return {instance: it["reason"] or it["treatment"] for it in preview.get("groups", []) for instance in it["instanceIds"]}


def shows_stop(instance):
    ending = instance.get("ending", {})
    return instance["status"] == "terminated" or bool(ending.get("cause") or ending.get("lateStop"))


def is_compensating(instance):
    return not instance["completedAt"] and bool(instance.get("ending", {}).get("undoingSince"))


class StopOperator(Operator):
    def __init__(self, hub, client, scene):
        super().__init__(hub, client, scene)
        self.paused_name = None
        self.uses_job = False

    @contextlib.contextmanager
    def noting_doubt(self):
        doubt, count = Doubt(), self.hub.unanswered_changes
        try:
            yield
        finally:
            if self.hub.unanswered_changes != count:
                self.journal.add(doubt)

    def start(self, instance, replace=(), name=None, data=None):
        # The server takes a start with the same content for a repetition.
        tags = {"number": str(next(self.numbers))}
        body = {"name": name or self.scene.program.root_name, "input": data, "tags": tags, "replace": list(replace)}
        self.hub.call("PUT", instance, body=body)

    def withdraw(self, instance):
        event = f"{WITHDRAWN}{next(self.numbers)}"
        self.call_sdk(self.client.raise_orchestration_event, instance, WITHDRAWN, data=event)
        self.journal.add(Withdrawal(instance, event))

    # What delays a turn.

    def pause(self, name):
        self.journal.add(Note("pause", name))
        self.paused_name = name
        self.hub.send("POST", f"/limits/orchestration/{name}/pause")

    def end_pause(self):
        if self.paused_name:
            self.journal.add(Note("end_pause"))
            self.hub.send("POST", f"/limits/orchestration/{self.paused_name}/resume")
            self.paused_name = None

    def control(self, action, instance):
        """`action` is `suspend` or `resume`."""
        self.journal.add(Note(action, instance))
        self.hub.call("POST", instance, f"/{action}")

    def fix(self):
        if not self.scene.is_fixed:
            self.journal.add(Note("fix"))
            self.scene.is_fixed = True

    # Stops.

    def cancel(self, instance, **options):
        """The driver ends a grace that waits for the work of a killed node. It does not know which instances that reaches."""
        self.journal.add(Doubt())
        super().cancel(instance, **options)

    def stop(self, action, target, is_mistake=False, **options):
        before = self.family_of(target) if action == "cancel" or options["recursive"] else [self.hub.find(target)]
        self.journal.add(StopRequest(action, target, options, is_mistake))
        with self.noting_doubt():
            if not self.send(action, target, options):
                return
        for instance in before:
            key, has_failed = instance["instanceId"], self.has_failed(instance)
            # An instance that is already stopped stores another stop only if it has failed.
            is_first = not shows_stop(instance) and (has_failed or not is_compensating(instance))
            if (is_first and self.await_stop(instance)) or (key == target and has_failed):
                self.journal.add(Stop(action, target, key, has_failed, instance["executionId"]))

    def family_of(self, key):
        instance = self.hub.find(key)
        if not instance or instance["status"] == "completed":
            return []
        families = [self.family_of(it) for it in current_children(self.journal, key).values()]
        return [instance, *(it for family in families if family and family[0]["parentInstanceId"] == key for it in family)]

    def has_failed(self, instance):
        turns = counted_turns(self.journal, instance["instanceId"])
        return instance["status"] == "failed" or (is_compensating(instance) and bool(turns) and turns[-1].end not in GOOD_ENDS)

    def await_stop(self, before):
        """A stop travels to the descendants as a message, and a termination may wait for a worker."""

        def is_reached(now):
            return shows_stop(now) or is_compensating(now) > is_compensating(before) or now["executionId"] != before["executionId"]

        return self.await_message(before["instanceId"], is_reached)

    def await_message(self, instance, is_reached):
        deadline = time.monotonic() + SPREAD_SECONDS
        while time.monotonic() < deadline:
            if is_reached(self.hub.find(instance)):
                return True
            time.sleep(0.03)
        self.journal.add(Note("unreached", instance))
        return False

    # The commands that run steps again.

    def send(self, action, target, options):
        """Sends a request, or lets a job do the same. Returns whether that has changed the instance."""
        action = JOB_ACTIONS.get(action, action)
        if not self.uses_job or "to" in options:
            self.hub.call("POST", target, f"/{action}", options)
            return True
        self.uses_job = False
        query = f'id:"{target}" status:{self.hub.find(target)["status"]}'
        number = self.hub.send("POST", "/jobs", {"action": action, "q": query, **options})["number"]
        deadline = time.monotonic() + 2 * STALL_SECONDS
        while not (job := self.hub.send("GET", f"/jobs/{number}"))["endedAt"]:
            if time.monotonic() > deadline:
                raise Hang("a job does not end")
            time.sleep(0.5)
        self.journal.add(Note("job", f"{action} {target}: {job['changed']} changed"))
        if self.hub.has_kills and not job["changed"]:
            # A new leader skips an instance that the old one has changed.
            self.journal.add(Doubt())
        return job["changed"] > 0

    def preview(self, target, path="/preview", **options):
        return self.hub.call("GET", target, path, **{name: str(value).lower() for name, value in options.items()})

    def command(self, action, target, options, preview=None, send=None):
        """The request is sent even if its preview has refused it, because jobs and SDKs read no preview."""
        preview = preview or {}
        steps = [(it["effect"], it["name"]) for it in preview.get("steps", [])]
        command = Command(action, target, dict(options), steps, treatments_in(preview))
        self.journal.add(Note("try", f"{action} {target} {options}"))
        with self.noting_doubt():
            answer = send() if send else self.send(action, target, options)
            if answer is not False:
                self.journal.add(command)
        return answer

    def start_anew(self, target):
        old = self.hub.find(target)
        self.command("start", target, {}, send=lambda: self.start(target, ["failed", "terminated"], old["name"], old["input"]))

    def restart(self, target):
        self.command("restart", target, {})

    def rewind(self, target, **options):
        self.command("rewind", target, options, self.preview(target, **options))

    def reset(self, target, step):
        self.command("reset", target, {"to": str(step)}, self.preview(target, to=step))

    def reset_to_end(self, target):
        """The server answers before the failed descendants have heard of this, and no rest shows that message."""
        if self.command("to_end", target, {"toEnd": True}, self.preview(target, toEnd=True)):
            for stop in self.journal.all(Stop):
                if (stop.action, stop.target) == ("terminate", target) and stop.has_failed:
                    self.await_message(stop.instance, lambda it: it.get("ending", {}).get("lateStop") != "terminated")

    def complete(self, target, step):
        def send():
            self.hub.call("POST", target, f"/steps/{step}/control", {"action": "complete", "result": "null"})

        # For a failed instance, this is a rewind.
        self.command("complete", target, {"step": step}, self.preview(target, repeatFailed=True), send)

    def repair(self, target, options):
        """Makes one pass, and returns its answer. `options` gets the attempt, for further passes."""
        flags = {name: True for name, value in options.items() if value is True}
        preview = self.preview(target, "/repair", **flags)
        if self.uses_job:
            return self.command("repair", target, flags, preview)
        options.setdefault("attempt", preview["attempt"])
        return self.command("repair", target, flags, preview, lambda: self.hub.call("POST", target, "/repair", options))
