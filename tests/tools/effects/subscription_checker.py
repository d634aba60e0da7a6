"""Compares the effects of a subscription with what its customer and its operator were told.

The checker knows the program, the lines of the worker, the state of the entity, and what the code has carried from one generation to
the next. It does not know how the server holds or resets an instance.
"""

import json
from collections import Counter

from checker import require
from hub import Refused
from subscription_programs import is_within, keyed_steps

# The effects that a preview shows under REPEATS.
REPEATS = ("runsAgain", "startsAgain", "sentAgain", "repeatsUnknown")


class SubscriptionChecker:
    def __init__(self, case):
        self.case, self.hub = case, case.hub
        # The numbers of the acknowledged events, and those among them that one client has sent one after the other.
        self.events, self.ordered_events = [], []
        # The instances that somebody has tried to cancel or terminate, and those whose cancellation was acknowledged.
        self.stopped, self.cancelled = set(), set()
        # A job can terminate a child before its parent, which then gets the failure.
        self.may_lose_any_child = False
        # How often the previews have listed each name under REPEATS.
        self.announced = Counter()
        # The receipt of each activity that a history has shown as completed before a reset.
        self.completed = {}
        # The last execution of each instance that must not go on.
        self.last_executions = {}

    def compensated(self, by=("parent", "handler")):
        return {words[1] for words in self.case.lines() if words[0] == "compensated" and words[2] in by}

    def note_before_reset(self, instances):
        final = self.cancelled | self.compensated()
        for key, instance in instances.items():
            if instance["status"] == "terminated":
                results = (it["taskCompleted"].get("result") for it in self.hub.events(key) if "taskCompleted" in it)
                self.completed.update(json.loads(it) for it in results if it)
                if is_within(key, final):
                    self.last_executions.setdefault(key, instance["executionId"])

    def accept_preview(self, steps):
        for step in steps:
            is_wrong = step["effect"] in ("runsAgain", "startsAgain", "dropped")
            require(not is_wrong, 1, f"a reset to the end announces: {step['text']}")
            self.announced[step["name"]] += step["count"] * (step["effect"] in REPEATS)

    def check_end(self):
        """All instances have ended."""
        instances, root = self.hub.instances(), self.hub.find(self.case.root)
        state = json.loads(root["input"])
        self.check_instances(instances)
        self.check_events(state["events"], root["status"] == "completed")
        self.check_activities(state)
        self.check_entity(state)

    def check_instances(self, instances):
        for key, instance in instances.items():
            require(instance["status"] != "failed", 6, f"{key} has failed: {self.hub.find(key)['failure']}")
            is_wanted = instance["status"] == "completed" or is_within(key, self.stopped)
            require(is_wanted, 2, f"nobody has stopped {key}, but it is {instance['status']}")
        for key in self.compensated():
            require(instances[key]["status"] == "terminated", 10, f"{key} was compensated, but is {instances[key]['status']}")
        for key in self.compensated(by=["parent"]):
            is_wanted = self.may_lose_any_child or is_within(key, self.stopped - {self.case.root})
            require(is_wanted, 4, f"only the subscription was terminated, but it has lost {key}")
        for key, execution in self.last_executions.items():
            require(instances[key]["executionId"] == execution, 7, f"{key} has gone on after a cancellation or a compensation")

    def check_events(self, counted, has_completed):
        require(Counter(counted) <= Counter(self.events), 3, f"the events {self.events} have counted as {counted}")
        require(len(counted) == len(self.events) or not has_completed, 3, f"the events {self.events} have counted as {counted}")
        ordered = [it for it in counted if it in self.ordered_events]
        require(ordered == self.ordered_events[: len(ordered)], 3, f"the events {self.ordered_events} have counted as {ordered}")

    def required(self, state, *kinds):
        """Returns the keys of the steps that the finished generations rely on."""
        compensated = self.compensated(by=["parent"])
        steps = keyed_steps(self.case.root, state["plans"], state["generation"])
        return {key for key, step in steps if step["kind"] in kinds and not is_within(key, compensated)}

    def done(self):
        return [tuple(words[1:]) for words in self.case.lines() if words[0] == "done"]

    def check_activities(self, state):
        receipts, required = state["receipts"], self.required(state, "activity")
        require(set(receipts) == required, 1, f"the code has got receipts for {sorted(receipts)}, and not for {sorted(required)}")
        require(set(receipts.items()) <= set(self.done()), 1, "the code has got a receipt that no activity has returned")
        for key, receipt in self.completed.items():
            require(receipts.get(key, receipt) == receipt, 1, f"{key} had completed before a reset, and has run again")
        # A cancellation or a termination drops the activities that nobody awaits.
        mails = set() if self.stopped else self.required(state, "mail")
        self.case.wait(lambda: mails <= set(dict(self.done())), lambda: (1, f"{mails - set(dict(self.done()))} have never run"))

        # A killed node can repeat any activity that has no result yet.
        if not self.hub.has_kills:
            repeats = Counter()
            for key, count in Counter(key for key, _ in self.done()).items():
                repeats[key.split(".")[-1]] += count - 1
            require(repeats <= self.announced, 1, f"{dict(+repeats)} have repeated, but the previews list {dict(+self.announced)}")
            if +repeats:
                self.case.note("announced_repeat")

    def operations(self):
        try:
            return json.loads(self.hub.send("GET", f"/entities/@account@{self.case.root}")["state"] or "[]")
        except Refused:
            return []

    def check_entity(self, state):
        required = self.required(state, "signal", "call")
        self.case.wait(lambda: required <= set(self.operations()), lambda: (1, f"the entity lacks {required - set(self.operations())}"))
        repeated = [key for key, count in Counter(self.operations()).items() if count > 1]
        require(not repeated, 1, f"the entity has run {repeated} more than once")
