"""Compares the kept histories of a subscription and its children with the effects of their generations."""

import json
from urllib.parse import quote

from checker import Violation
from hub import Refused
from subscription_programs import steps_of

REQUESTS = ("taskScheduled", "subOrchestrationInstanceCreated", "entityOperationCalled", "entityOperationSignaled")


def require(condition, text):
    if not condition:
        raise Violation(f"kept generations: {text}")


def fields(events, *kinds):
    return [event[kind] for event in events for kind in kinds if kind in event]


class KeptGenerations:
    def __init__(self, case):
        self.case, self.hub = case, case.hub
        # Each value of the setting, with the generation of the subscription in which it was set.
        self.settings = []
        # The pairs of an instance and an execution that were once kept.
        self.seen = set()

    def setting_in(self, generation):
        return [count for first, count in self.settings if first <= generation][-1]

    def expected(self, instance, current):
        """Returns the numbers of the generations that must be kept. A child lives within one generation of the subscription."""
        kept = []
        for generation in range(current):
            count = self.setting_in(generation if instance == self.case.root else int(instance.split(".")[1]))
            kept = [*kept, generation][-count:] if count else []
        return kept

    def listed(self, instance):
        return [it["executionId"] for it in self.hub.call("GET", instance, "/executions")["items"] if it.get("continuedAsNew")]

    def history(self, instance, execution):
        """Returns None if the server does not have this history."""
        try:
            return [it["event"] for it in self.hub.read_all(f"/orchestrations/{quote(instance, safe='')}/history", execution=execution)]
        except Refused as error:
            assert error.status in (404, 409), error
            return None

    def check(self, instance):
        """Returns the kept histories by their execution ids, or None if the instance has continued as new meanwhile."""
        before = self.hub.find(instance)
        histories = {it: self.history(instance, it) for it in self.listed(instance)}
        if self.hub.find(instance)["executionId"] != before["executionId"]:
            return None
        require(all(histories.values()), f"{instance} lists a history that cannot be read")
        state = json.loads(before["input"])
        generations = [json.loads(fields(it, "executionStarted")[0]["input"])["generation"] for it in histories.values()]
        expected = self.expected(instance, state["generation"])
        require(generations == expected, f"{instance} keeps the generations {generations}, and not {expected}")
        for generation, events in zip(generations, histories.values(), strict=True):
            self.check_history(instance, generation, events, state)
            self.case.note(f"kept_generation {instance} {generation}")

        for execution in {execution for key, execution in self.seen if key == instance} - set(histories):
            require(self.history(instance, execution) is None, f"{instance} no longer lists {execution}, but still has it")
        self.seen |= {(instance, it) for it in histories}
        return histories

    def check_history(self, instance, generation, events, state):
        """`state` is the input of the current generation, which has the receipts and the events of all earlier ones."""
        name = f"generation {generation} of {instance}"
        steps = {f"{instance}.{generation}.{it['name']}": it["kind"] for it in steps_of(state["plans"][generation % len(state["plans"])])}
        requested = {json.loads(it["input"]).get("key") for it in fields(events, *REQUESTS)} - {None}
        planned = {key for key, kind in steps.items() if kind not in ("timer", "lock")}
        require(requested == planned, f"{name} shows the steps {sorted(requested)}, and not {sorted(planned)}")

        results = [json.loads(it["result"]) for it in fields(events, "taskCompleted") if it.get("result")]
        shown = sorted((key, receipt) for key, receipt in results if steps.get(key) != "mail")
        receipts = sorted((key, state["receipts"][key]) for key, kind in steps.items() if kind == "activity")
        require(shown == receipts, f"{name} shows the results {shown}, and not {receipts}")

        if instance == self.case.root:
            first = [json.loads(it["input"]).get("number") for it in fields(events, "eventRaised")][:1]
            require(first == [state["events"][generation]], f"{name} has counted the event {state['events'][generation]}, but shows {first}")
        ends = [json.loads(it["result"])["generation"] for it in fields(events[-1:], "executionCompleted")]
        require(ends == [generation + 1], f"{name} does not end with the input of the next one")

    def check_gone(self):
        """The id of the subscription belongs to a new instance, or to none."""
        root = self.case.root
        require(not self.hub.find(root) or not self.listed(root), f"a new {root} lists the histories of the old one")
        for execution in (execution for instance, execution in self.seen if instance == root):
            require(self.history(root, execution) is None, f"{execution} has outlived {root}")
