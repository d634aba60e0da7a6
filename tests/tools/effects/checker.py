"""Compares what the workers have done with what the operator was told. The rules are those of docs/guarantees.md.

The checker knows only the program, the lines of the workers, and the answers of the REST API.
"""

import math
from collections import Counter

import programs

# The effects of a preview after which a step may complete once more.
REPEATING = {"runsAgain", "startsAgain", "sentAgain", "forgotten"}
REQUESTS = {
    "taskScheduled",
    "subOrchestrationInstanceCreated",
    "eventSent",
    "entityOperationCalled",
    "entityOperationSignaled",
    "entityLockRequested",
}


class Violation(Exception):
    pass


def require(condition, rule, text):
    if not condition:
        raise Violation(f"rule {rule}: {text}")


def kinds(events):
    return [next(key for key in event if key not in ("eventId", "timestamp")) for event in events]


class Checker:
    def __init__(self, statements):
        self.statements = statements
        self.ancestors = {call["name"]: ancestors for call, ancestors in programs.walk(statements)}
        self.names_in_previews = {call["name"]: call.get("operation", call["name"]) for call, _ in programs.walk(statements)}
        # How often a preview or a command has said that a step may run again. "root" stands for the whole program.
        self.announced = Counter()
        self.completed_by_operator = set()
        # The operations that a client has called with a key.
        self.client_calls = set()
        # Whether an operator has ended or repaired a part of the family alone. Its other parts may then see old work.
        self.is_family_cut = False
        self.is_repaired = False

    def announce(self, name):
        self.announced[name] += 1

    def accept_preview(self, preview):
        self.is_repaired = True
        for step in preview["steps"]:
            self.announced[step["name"]] += step["count"] * (step["effect"] in REPEATING)

    def allowed_runs(self, name):
        ancestors = self.ancestors[name]
        announced = sum(self.announced[it] for it in ["root", self.names_in_previews[name], *(child["name"] for child in ancestors)])
        return (1 + announced) * math.prod(child["attempts"] for child in ancestors)

    def check_runs(self, lines):
        runs = Counter(words[1] for words in lines if words[0] == "done" and words[1] != "wrong")
        for name in self.client_calls:
            count = runs.pop(name, 0)
            require(count == 1, 1, f"the call {name} has run {count} times")
        for name, count in runs.items():
            require(count <= self.allowed_runs(name), 1, f"{name} has run {count} times, and nothing has announced that")
        for words in lines:
            if words[0] == "quote" and not self.is_family_cut:
                require(words[2] == words[3], 3, f"{words[1]} got the event {words[2]} of a child that has returned {words[3]}")

    def missing_runs(self, lines):
        done = {words[1] for words in lines if words[0] == "done"} | self.completed_by_operator
        return set(programs.required(self.statements)) - done

    def check_rewind(self, preview, instances):
        for step in preview["steps"]:
            children = [it for it in instances.values() if (it["name"], it["parentInstanceId"]) == (step["name"], step["instanceId"])]
            # After a reset or a restart, a terminated child may belong to an earlier run of its parent.
            is_stopped = children and all(it["status"] == "terminated" and not self.is_orphan(it, instances) for it in children)
            is_undoing_stop = step["effect"] == "startsAgain" and is_stopped and not self.is_repaired
            require(not is_undoing_stop, 2, f"a rewind starts {step['name']} from its beginning, although it was terminated")
            is_needless = step["effect"] == "startsAgain" and not self.is_family_cut
            require(not is_needless, 1, f"a rewind starts {step['name']} from its beginning, although nobody has ended or purged it")

    def check_refusal(self, refusal):
        """Only a compensation or a wrong deploy begins new steps after a failure.

        After a repair, the timer of a retry can begin in a later turn than its failure. The manual then prescribes a reset.
        """
        if " has begun " in refusal and not self.is_repaired:
            later = refusal.split(" has begun ")[1].split(";")[0]
            require(any(word.startswith(("s", "wrong")) and word != "step" for word in later.split()), 6, refusal)

    def check_descendants(self, preview, before, after):
        """`before` and `after` are the instances before the preview and after the repair."""
        again = {it["name"] for it in preview["steps"] if it["kind"] == "child" and it["effect"] in REPEATING}
        for instance in before.values():
            later = after.get(instance["instanceId"])
            if later is None or later["completedAt"] or later["executionId"] != instance["executionId"]:
                continue
            child = instance
            while (parent := before.get(child["parentInstanceId"])) and parent["createdAt"] <= child["createdAt"]:
                is_owned = parent["parentInstanceId"] is not None and not self.is_orphan(parent, before)
                require(
                    not (parent["name"] in again and is_owned),
                    4,
                    f"a repair starts {parent['name']} again while its descendant {instance['instanceId']} runs",
                )
                child = parent

    def is_orphan(self, instance, instances):
        """Whether a restart or a retry has replaced the parent of an instance, or has started the same step again."""
        parent = instances.get(instance["parentInstanceId"])
        is_newest = all(it["createdAt"] <= instance["createdAt"] for it in instances.values() if it["name"] == instance["name"])
        return parent is None or parent["createdAt"] > instance["createdAt"] or not is_newest

    def check_termination(self, instance, status, events):
        names = kinds(events)
        # A turn that was running at the time of the termination can still complete the instance.
        is_in_time = status != "completed" or "executionTerminated" in names
        require(status == "terminated" or not is_in_time, 2, f"{instance} was terminated, but is {status}")
        if "executionTerminated" in names:
            last_turn = names[len(names) - names[::-1].index("orchestratorStarted") :]
            require(not REQUESTS & set(last_turn), 2, f"the termination of {instance} has started steps: {last_turn}")

    def check_history(self, instance, events):
        names = Counter(kinds(events))
        results = names["subOrchestrationInstanceCompleted"] + names["subOrchestrationInstanceFailed"]
        require(results <= names["subOrchestrationInstanceCreated"], 4, f"{instance} has two results of one child")
        raised = [it["eventRaised"] for it in events if it.get("eventRaised", {}).get("name", "").startswith("go-")]
        for (name, _), count in Counter((it["name"], it["input"]) for it in raised).items():
            require(count == 1, 3, f"{instance} has received one event {name} {count} times")

    def check_repeated_events(self, events, earlier):
        """The events up to the number `earlier` belong to earlier runs. Their keys must keep them from the current one.

        The numbers are the inputs of the events.
        """
        raised = [it["eventRaised"] for it in events if it.get("eventRaised", {}).get("name", "").startswith("go-")]
        require(all(int(it["input"]) > earlier for it in raised), 3, f"a repeated event has reached a later run: {raised}")

    def check_activity_limit(self, lines, limit):
        running = 0
        # The limit does not match the activity of a wrong deploy.
        for words in (it for it in lines if it[1] != "wrong"):
            running += {"begin": 1, "end": -1}.get(words[0], 0)
            require(running <= limit, 5, f"{running} activities have run at once, the limit is {limit}")
