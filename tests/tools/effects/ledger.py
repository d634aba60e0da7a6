"""Runs random orders that reserve seats and charge money. At the end, each one is whole, or undone, or has a failed handler.

A `booking` is a child with retries and a handler of its own. A `payment` is a child without both.

If the server retries, a service can lose its first answer to each request. So a cancel finds a charge that has taken the money, and
that waits for its next attempt. A handler whose refund loses its answer must complete.
"""

import contextlib
import itertools
import json
import time
from collections import defaultdict, namedtuple

from case import STALL_SECONDS, Case
from checker import require
from hub import Refused

HANDLER = "undo_order"
RULES = [f"on-{end}:{name}" for end in ("cancel", "failure") for name in ("order", "purchase", "booking")]
STOPPED = ("failed", "terminated")
# After this time, the operator ends a grace that waits for the work of a killed node.
PATIENCE_SECONDS = 3

# An idempotency key. A run is one generation of an order, and the venue and the step name a seat.
Key = namedtuple("Key", "run venue step id")


def effective_keys(lines):
    """Returns the keys whose seat or money is still taken. The services ignore a repeated key, and one that was undone."""
    seen, effective, owners = set(), set(), {}
    for service, *words in (it for it in lines if it[0] != ">"):
        key = Key(*words)
        seat = key.venue, key.step
        if service in ("reserve", "charge") and key not in seen:
            effective.add(key)
            owners[seat] = key
        elif service in ("release", "refund") and key in effective:
            effective.remove(key)
            # A release frees the seat, whoever has reserved it since.
            if service == "release":
                effective.discard(owners.pop(seat, None))
        seen.add(key)
    return effective


def effects_in(lines):
    """Returns the steps whose seat or money each run still has."""
    steps = defaultdict(list)
    for key in effective_keys(lines):
        steps[key.run].append(key.step)
    return steps


def run_of(handler):
    end = json.loads(handler["input"])
    return end["input"].get("run", end["customStatus"])


class LedgerCase(Case):
    def run(self):
        self.begin()
        for _ in range(self.random.randint(0, 6)):
            time.sleep(self.random.random() * 0.3)
            with contextlib.suppress(Refused):
                self.act()
        self.settle()
        for instance in self.hub.instances():
            with contextlib.suppress(Refused):
                if self.rewind(self.hub.find(instance)):
                    self.settle()
        self.wait(self.is_free, lambda: (6, "a permit is left"))
        self.check_ledger()

    def generate(self, depth):
        """Returns stages that run one after the other. The steps of one stage run at the same time."""
        widths = self.random.choices([1, 1, 2], k=self.random.randint(2, 4 - depth))
        return [[self.generate_step(depth) for _ in range(width)] for width in widths]

    def generate_step(self, depth, kind=None):
        children = ["booking", "payment"] * (2 - depth)
        kind = kind or self.random.choice(["reserve", "reserve", "charge", "check", "check", "timer", *children])
        step = {"kind": kind, "name": f"{kind}{next(self.numbers)}"}
        if kind in children:
            step["stages"] = self.generate(depth + 1)
            if depth == 0 and self.random.random() < 0.3:
                # The child can fail while a child of its own still runs.
                step["stages"].insert(0, [self.generate_step(1, "payment"), {**self.generate_step(1, "check"), "seconds": 0.15}])
        elif kind == "check":
            step["failures"] = self.random.choice([0, 1, 1, 2])
        elif kind != "timer":
            self.expected.append(step["name"])
        return step

    def set_rules(self):
        self.stall_seconds = STALL_SECONDS + 60 * self.hub.has_kills
        self.stopping_since = {}
        self.change_world()
        marks = {f"undoes:{rule}": "yes" for rule in RULES}
        self.hub.send("PATCH", "/settings", {**dict.fromkeys(RULES, HANDLER), **marks, "on-nondeterminism": "hold"})

    def begin(self):
        self.set_rules()
        if self.has_retries:
            self.hub.send("PUT", "/limits/activity/*", {"retryForMilliseconds": -1, "retryExcept": ["declined"]})
            self.change_world(flaky=["charge", *self.random.sample(["reserve", "release", "refund"], 1)])
        self.numbers, self.expected = itertools.count(), []
        self.input = {"case": self.root, "stages": self.generate(0), "rounds": self.random.choice([1, 1, 1, 2]), "whole": []}
        # Orders that never overlap use the same seats.
        self.order_by = self.random.choice(["limit", "schedule", "id"])
        self.note(f"ordered_by_{self.order_by} {json.dumps(self.input)}")
        if self.order_by == "limit":
            # The pattern covers the handler too.
            self.hub.send("PUT", f"/limits/orchestration/{self.random.choice(['order', '*order'])}", {"concurrent": 1})
        if self.order_by == "schedule":
            settings = {"cron": ["0 0 29 2 *"], "overlap": "wait", "orchestration": "order", "input": json.dumps({**self.input, "venue": "all"})}
            self.hub.send("PUT", f"/server-schedules/{self.root}", settings)
            self.hub.send("POST", f"/server-schedules/{self.root}/backfill", {"from": "2016-01-01T00:00:00Z", "to": "2021-01-01T00:00:00Z"})
        else:
            for letter in "ab":
                with contextlib.suppress(Refused):
                    self.start_order(f"{self.root}-{letter}")
        self.wait(self.hub.instances, lambda: (6, "no order starts"))

    def start_order(self, instance):
        data = {**self.input, "venue": instance if self.order_by == "id" else "all"}
        self.hub.call("PUT", instance, body={"name": "order", "input": json.dumps(data), "replace": ["failed", "terminated"]})

    def act(self):
        targets = [it for it in self.hub.instances().values() if it["name"] != HANDLER]
        target = self.hub.find(self.random.choice(targets)["instanceId"])
        # A schedule does not wait for a run that a user has started or rewound.
        repairs = [] if self.order_by == "schedule" else [self.rewind, self.reuse_id, self.reuse_id]
        self.random.choice([self.cancel, self.stop, *repairs, *[self.cancel_queued_attempts] * 2 * self.has_retries])(target)

    def cancel_queued_attempts(self, target):
        """The next attempt of a charge is never sent, but its first one needs a refund."""
        self.hub.send("POST", "/limits/activity/charge/pause")
        try:
            self.note(f"queued_{min(self.resend(), 1)}")
            self.cancel(target)
        finally:
            self.hub.send("POST", "/limits/activity/charge/resume")

    def resend(self):
        return self.hub.send("POST", "/activities/*/resend")["count"]

    def cancel(self, target):
        self.hub.call("POST", target["instanceId"], "/cancel", {"graceMilliseconds": self.random.choice([0, 3_600_000])})
        self.note(f"cancel {target['instanceId']}")

    def stop(self, target):
        self.hub.call("POST", target["instanceId"], "/terminate", {"recursive": self.random.random() < 0.5})
        self.note(f"terminate {target['instanceId']}")

    def reuse_id(self, _):
        for letter in "ab":
            with contextlib.suppress(Refused):
                self.start_order(f"{self.root}-{letter}")
                self.note(f"reuse_id {letter}")

    def rewind(self, target):
        """Nobody rewinds a child whose order goes on without it."""
        if target["status"] != "failed" or target["name"] == HANDLER:
            return False
        if target["customStatus"] not in [it["customStatus"] for it in self.named("order") if it["status"] in ("failed", "terminated")]:
            return False
        self.note(f"try_rewind {target['instanceId']}")
        self.hub.call("POST", target["instanceId"], "/rewind")
        self.note(f"rewound {target['instanceId']}")
        return True

    def named(self, name):
        return [self.hub.find(key) for key, it in self.hub.instances().items() if it["name"] == name]

    def settle(self):
        self.wait(self.has_settled, lambda: (6, "an instance does not end"))

    def has_settled(self):
        instances = self.hub.instances()
        active = [key for key, it in instances.items() if not it["completedAt"]]
        if self.has_retries:
            # An order has many steps, and would need a second for each of them.
            self.resend()
        if self.hub.has_kills:
            for instance in active:
                self.end_long_grace(self.hub.find(instance))
        self.cancel_waiting_parents(instances)
        if not active and sum(it["name"] == "order" for it in instances.values()) == 2:
            time.sleep(0.2)
            return self.hub.instances() == instances

    def due(self):
        return {it["instanceId"] for it in self.hub.read_all("/orchestrations", q="due:yes")}

    def waiting_parents(self, instances):
        """Returns the running instances that wait only for the unfinished compensations of their descendants."""
        has_stopped_handler = any(it["name"] == HANDLER and it["status"] in STOPPED for it in instances.values())
        due = self.due() if has_stopped_handler else set()

        def is_held(key):
            if instances[key]["completedAt"]:
                return (self.hub.find(key) or {}).get("ending", {}).get("handlerInstanceId") in due
            reasons = self.hub.call("GET", key, "/waiting")["items"]
            return reasons and all(it["kind"] == "child" and it["instanceId"] in instances and is_held(it["instanceId"]) for it in reasons)

        return {key for key, it in instances.items() if due and not it["completedAt"] and is_held(key)}

    def cancel_waiting_parents(self, instances):
        """A handler that cannot know all steps never completes, so its parent would wait for ever."""
        for parent in sorted(self.waiting_parents(instances)):
            with contextlib.suppress(Refused):
                self.hub.call("POST", parent, "/cancel")
                self.note(f"cancel_waiting_parent {parent}")

    def end_long_grace(self, instance):
        ending = instance.get("ending", {})
        if (ending.get("cause") or ending.get("undoingSince")) and not ending["handlerInstanceId"]:
            since = self.stopping_since.setdefault(instance["executionId"], time.monotonic())
            if time.monotonic() - since > PATIENCE_SECONDS:
                with contextlib.suppress(Refused):
                    self.hub.call("POST", instance["instanceId"], "/cancel", {"graceMilliseconds": 0})
                    self.note_ended_grace(instance["instanceId"])

    def note_ended_grace(self, instance):
        self.note(f"end_grace {instance}")

    def check_ledger(self):
        whole, ended, reported = set(), set(), set()
        for order in self.named("order"):
            whole.update(json.loads(order["output"]) if order["status"] == "completed" else [])
        for handler in self.named(HANDLER):
            end, run = json.loads(handler["input"]), run_of(handler)
            whole.update(end["input"]["whole"])
            ended.add(run)
            if handler["status"] != "completed":
                require(end["omittedSteps"] or end["wasRepaired"], 10, f"a handler has failed without a reason: {handler['failure']}")
                reported.add(run)
        effects = effects_in(self.lines())
        for run in whole | ended | set(effects):
            if run in reported:
                self.note(f"failed_handler {run}")
            elif run in whole:
                require(sorted(effects[run]) == sorted(self.expected), 10, f"{run} has completed with {effects[run]} of {self.expected}")
                self.note(f"whole {run}")
            else:
                require(not effects[run], 9, f"{run} counts as undone, but still has {effects[run]}")
                self.note(f"undone {run}")

    def clean_up(self):
        with contextlib.suppress(Refused):
            self.hub.send("DELETE", f"/server-schedules/{self.root}")
        self.hub.send("PATCH", "/settings", dict.fromkeys(RULES, "default"))
        super().clean_up()

    def report(self):
        return "\n".join(" ".join(words) for words in self.lines())
