"""Finds out whether a family is at rest: no turn, message or attempt is on its way, so only the case or the clock can move it on."""

import math
import time
from collections import Counter
from datetime import datetime

from hub import Refused
from race_code import ORCHESTRATORS
from race_journal import Rest


def seconds(text):
    return datetime.fromisoformat(text).timestamp()


class Snapshot:
    """The instances of a case, and what the active ones wait for."""

    def __init__(self, hub, scene):
        self.hub, self.scene = hub, scene
        self.at, entry_count = time.time(), len(scene.journal.entries)
        self.attempts = scene.open_attempts()
        self.instances = {it["instanceId"]: it for it in self.find()}
        self.reasons = {key: self.reasons_of(key) for key, it in self.instances.items() if not it["completedAt"]}
        self.is_at_rest = all(map(self.rests, self.reasons)) and len(scene.journal.entries) == entry_count

    def find(self, query=""):
        return self.hub.read_all("/orchestrations", q=f"id:{self.scene.prefix}* {query}")

    def reasons_of(self, instance):
        try:
            return self.hub.call("GET", instance, "/waiting")["items"]
        except Refused:
            return []

    def status(self, instance):
        return self.instances.get(instance, {}).get("status")

    def waiting_for(self, kind):
        return [key for key, reasons in self.reasons.items() if any(it["kind"] == kind for it in reasons)]

    def unfinished_handlers(self):
        """Returns the handlers that have stopped without completing, and that nobody has waived."""
        has_candidate = any(it["name"] == "compensation" and it["status"] in ("failed", "terminated") for it in self.instances.values())
        return sorted(it["instanceId"] for it in self.find("due:yes")) if has_candidate else []

    def stopping(self):
        """Returns the instances whose end waits for their steps."""
        return [key for key in self.waiting_for("cancel") if not self.reasons[key][0]["instanceId"]]

    def rests(self, instance):
        reasons = self.reasons[instance]
        if not reasons:
            return False
        if instance == self.scene.root and self.scene.slow_turn and is_turn(reasons[0]):
            # A retry can wait for the slow turn too.
            reasons = [it for it in reasons[1:] if it["kind"] != "worker"]
        return self.have_attempts_arrived(instance, reasons) and all(self.lasts(instance, it) for it in reasons)

    def have_attempts_arrived(self, instance, reasons):
        execution = self.instances[instance]["executionId"]
        arrived = {(it.name, it.request) for it in self.attempts if (it.instance, it.execution) == (instance, execution)}
        return Counter(it["name"] for it in reasons if it["kind"] == "result") <= Counter(name for name, _ in arrived)

    def lasts(self, instance, reason):
        match reason["kind"]:
            case "result" | "event":
                return True
            case "timer" | "retry":
                return seconds(reason["until"]) > time.time()
            case "cancel" if reason["instanceId"]:
                return reason["instanceId"] in self.reasons
            case "cancel":
                # The ids of children and of their handlers begin with that of the parent.
                has_active_descendant = any(it != instance and it.startswith(instance) for it in self.reasons)
                return has_active_descendant or any(it.instance == instance for it in self.attempts)
            case "child":
                return self.is_child_busy(instance, reason["instanceId"])
        return False

    def is_child_busy(self, parent, child):
        is_started_twice = sum(it["instanceId"] == child for it in self.reasons[parent]) > 1
        if is_started_twice or self.instances.get(child, {}).get("parentInstanceId") != parent:
            return False
        if child in self.reasons:
            return True
        handler = (self.hub.find(child) or {}).get("ending", {}).get("handlerInstanceId")
        return handler in self.reasons or handler in self.unfinished_handlers()

    def as_rest(self):
        running = {key: reasons for key, reasons in self.reasons.items() if key not in self.waiting_for("cancel")}
        return Rest({key: end_of_backoff(reasons) for key, reasons in running.items()}, at=self.at)


def is_turn(reason):
    return reason["kind"] in ("worker", "result") and reason["name"] in ORCHESTRATORS


def end_of_backoff(reasons):
    return min((seconds(it["until"]) for it in reasons if it["kind"] == "retry"), default=-math.inf)
