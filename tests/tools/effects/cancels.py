"""Runs one random program under cancels, deadlines and timeouts. Then it compares the inputs of the handlers with the side effects."""

import contextlib
import itertools
import json
import time
from collections import Counter

import programs
from case import STALL_SECONDS, Case
from checker import REQUESTS, kinds, require
from hub import Refused
from retries import LONG_TIME

HANDLER = "undo"
HOUR = 3_600_000
# After this time, the operator ends a grace that waits for lost or blocked work.
PATIENCE_SECONDS = 3


class CancelCase(Case):
    def run(self):
        self.begin()
        for _ in range(self.random.randint(1, 5)):
            self.pause()
            if self.has_retries:
                self.retries.await_pause()
            self.act()
        self.wait(self.keep_going, self.describe_stall)
        self.change_world(hanging=[])
        self.wait(self.is_free, lambda: (6, "a permit or a lock is left"))
        if self.has_retries:
            self.retries.check_end()
        self.check_handlers()
        self.check_nothing_began()

    def begin(self):
        chance, choice = self.random.random, self.random.choice
        # The SDKs pause for up to a minute before they connect again.
        self.stall_seconds = STALL_SECONDS + 60 * self.hub.has_kills
        self.children_have_handlers = chance() < 0.5
        of_children = HANDLER if self.children_have_handlers else "off"
        rules = {"on-cancel:*": HANDLER, "on-failure:*": HANDLER, "on-cancel:s*": of_children, "on-failure:s*": of_children}
        self.hub.send("PATCH", "/settings", rules | {f"undoes:{it}": "no" for it in rules})
        limits = {
            "orchestration/root": choice([{}, {"concurrent": 1}, {"concurrent": 1, "deadlineMilliseconds": choice([1000, 2500])}]),
            "orchestration/s*": choice([{}, {}, {}, {"deadlineMilliseconds": 1000}]),
            "activity/s*": choice([{}, {}, {"timeoutMilliseconds": 1000}, {"concurrent": choice([1, 2]), "graceMilliseconds": 2000}]),
        }
        for target, limit in limits.items():
            if limit:
                self.hub.send("PUT", f"/limits/{target}", limit)
        self.note(f"rules {rules}, limits {limits}")
        hanging = [choice(self.activities)] if chance() < 0.2 else []
        self.change_world(broken=[it for it in self.activities if chance() < 0.08], hanging=hanging, isSlow=chance() < 0.3)
        if self.has_retries:
            self.retries.begin(limits["activity/s*"].get("timeoutMilliseconds"))
        # A child can wait for an entity that its parent has locked.
        self.may_block = bool(hanging) or self.hub.has_kills or '"lock"' in json.dumps(self.statements)
        # Whether a cancel may have ended before its running activities.
        self.is_cut_short = False
        # The requests of each execution, and the runs of each queued activity, at the time of their cancel.
        self.requests, self.queued = {}, {}
        self.cancelled_since = {}
        self.hub.call("PUT", self.root, body=self.start_options())

    def act(self):
        active = [it for it in self.hub.instances().values() if not it["completedAt"] and it["name"] != HANDLER]
        if not active:
            return
        active.sort(key=lambda it: it["name"])
        target = self.random.choice([active[0], *active])
        actions = [self.cancel] * 3 + [self.cancel_while_paused, self.stop, self.suspend] + [self.raise_one] * 4
        actions += [self.cancel_while_paused] * 2 * self.has_retries
        action = self.random.choice(actions)
        self.note(f"{action.__name__} {target['name']} {target['instanceId']}")
        with contextlib.suppress(Refused):
            action(target)

    def raise_event(self, name):
        self.hub.call("POST", self.root, f"/events/{name}", {"input": "1"})
        self.accepted.add(name)

    def stop(self, target):
        self.is_cut_short = True
        self.hub.call("POST", target["instanceId"], "/terminate", {"recursive": self.random.random() < 0.5})

    def cancel(self, target):
        """Returns false if the instance has failed first. It then only stores the cancellation."""
        instance, grace = target["instanceId"], self.random.choice([0, 300, HOUR, HOUR, HOUR])
        self.is_cut_short |= grace < HOUR
        self.hub.call("POST", instance, "/cancel", {"graceMilliseconds": grace})
        cancelled = self.hub.find(instance)
        if cancelled["createdAt"] != target["createdAt"]:
            return True
        is_in_time = cancelled["status"] != "failed"
        require(cancelled["ending"]["cause" if is_in_time else "lateStop"], 7, f"{instance} has forgotten its cancel")
        if is_in_time:
            self.requests.setdefault((instance, cancelled["createdAt"]), self.count_requests(instance))
        return is_in_time

    def cancel_while_paused(self, _):
        self.hub.send("POST", "/limits/activity/*/pause")
        try:
            time.sleep(0.4)
            if self.has_retries:
                # So the cancel finds later attempts in the queue.
                self.retries.resend()
            waiting = self.hub.call("GET", self.root, "/waiting")["items"]
            root = self.hub.find(self.root)
            queued = {it["name"]: self.count("begin")[it["name"]] for it in waiting if it["kind"] == "limit"}
            if self.cancel(root):
                self.queued |= queued
        finally:
            self.hub.send("POST", "/limits/activity/*/resume")

    def count_requests(self, instance):
        return sum(it in REQUESTS for it in kinds(self.hub.events(instance)))

    def count(self, word):
        return Counter(words[1] for words in self.lines() if words[0] == word)

    def keep_going(self):
        instances = self.hub.instances()
        details = [self.hub.find(it) for it in instances]
        active = [it for it in details if not it["completedAt"]]
        if self.world["hanging"] and not any(it.get("ending", {}).get("cause") for it in active):
            self.change_world(hanging=[])
        if self.has_retries and self.retries.retry_for == LONG_TIME:
            self.end_long_outages()
        for instance in active:
            with contextlib.suppress(Refused):
                self.unblock(instance)
        handlers = {it.get("ending", {}).get("handlerStatus") for it in details}
        if not active and "running" not in handlers:
            time.sleep(0.2)
            return self.hub.instances() == instances

    def end_long_outages(self):
        failures = self.count("failed")
        if (broken := [it for it in self.world["broken"] if failures[it] < 2]) != self.world["broken"]:
            self.change_world(broken=broken)

    def unblock(self, instance):
        if not instance.get("ending", {}).get("cause"):
            if instance["status"] == "suspended":
                self.resume(instance)
            self.raise_one(None)
            return
        since = self.cancelled_since.setdefault(instance["executionId"], time.monotonic())
        if self.may_block and time.monotonic() - since > PATIENCE_SECONDS:
            self.note(f"end_grace {instance['instanceId']}")
            self.is_cut_short = True
            self.hub.call("POST", instance["instanceId"], "/terminate")

    def check_nothing_began(self):
        for (instance, created), requests in self.requests.items():
            now = self.hub.find(instance)
            if now["createdAt"] == created:
                require(now["status"] == "terminated", 7, f"{instance} was cancelled, but is {now['status']}")
                require(self.count_requests(instance) == requests, 7, f"{instance} has begun a step after its cancel")
        for name, runs in self.queued.items():
            require(self.count("begin")[name] == runs, 7, f"{name} was handed out after the cancel")

    def check_handlers(self):
        instances = [self.hub.find(it) for it in self.hub.instances()]
        handlers = {it["instanceId"]: json.loads(it["input"]) for it in instances if it["name"] == HANDLER}
        for execution, count in Counter((it["instanceId"], it["executionId"]) for it in handlers.values()).items():
            require(count == 1, 8, f"{execution} has started {count} handlers")
        for instance in (it for it in instances if it["completedAt"]):
            name, ending = instance["name"], instance.get("ending", {})
            has_rule = name == "root" or (self.children_have_handlers and name != HANDLER)
            end = handlers.get(ending.get("handlerInstanceId"))
            require(bool(end) == (has_rule and instance["status"] != "completed"), 8, f"{instance} has the handler {end}")
            if end:
                self.note(f"handled_{end['cause']} {instance['instanceId']}")
                expected = instance["executionId"], ending["cause"] or instance["status"]
                require((end["executionId"], end["cause"]) == expected, 8, f"{instance} has the handler {end}")
                self.check_steps(instance, end["steps"])

    def check_steps(self, instance, steps):
        """`steps` is what a handler has heard about the last generation of an instance."""
        statements = itertools.takewhile(lambda it: it["kind"] != "continue", json.loads(instance["input"])["statements"])
        is_cancelled = instance.get("ending", {}).get("cause")
        for call in (call for call, ancestors in programs.walk(statements) if not ancestors):
            attempts = [it for it in steps if it["kind"] != "eventSent" and name_of(it) == call["name"]]
            # The lines of a worker do not say to which attempt of a child they belong.
            if any(child["attempts"] > 1 for child in self.checker.ancestors[call["name"]]):
                continue
            if call["kind"] != "child":
                self.check_attempts(call["name"], attempts, is_cancelled)
            elif attempts and (is_cancelled or attempts[-1]["status"] == "completed" or "steps" in attempts[-1]):
                require("steps" in attempts[-1], 9, f"a child does not list its steps: {attempts}")
                self.check_steps(self.hub.find(attempts[-1]["instanceId"]), attempts[-1]["steps"])
                is_first = attempts[-1].get("handlerStatus") != "running"
                require(is_first or self.is_cut_short or not is_cancelled, 8, f"the handler of a child has not ended first: {attempts}")

    def check_attempts(self, name, attempts, is_cancelled):
        runs, done = max(self.count("begin")[name], self.count("done")[name]), self.count("done")[name]
        statuses = Counter(it["status"] for it in attempts)
        # After a kill, one attempt can run twice.
        copies = 100 if self.hub.has_kills else 1
        if self.has_retries and name in self.activities:
            self.retries.check_steps(name, attempts)
            # An attempt that has timed out can succeed too.
            copies = 100 if self.retries.has_timeout else copies
        else:
            require(runs <= copies * len(attempts), 9, f"{name} has run {runs} times, but its handler has {statuses}")
        require(done <= copies * (statuses["completed"] + statuses["unknown"]), 9, f"{name} has had its effect, but is {statuses}")
        if statuses["completed"]:
            self.wait(lambda: self.count("done")[name], lambda: (9, f"{name} counts as completed without its effect"))
        if is_cancelled and not self.is_cut_short:
            unanswered = [it for it in attempts if it["status"] == "unknown" and "failure" not in it]
            require(all(self.has_retries and self.retries.may_be_paused(it) for it in unanswered), 9, f"the cancel has not waited for {attempts}")

    def clean_up(self):
        self.hub.send("PATCH", "/settings", {f"on-{end}:{name}": "default" for end in ("cancel", "failure") for name in ("*", "s*")})
        super().clean_up()


def name_of(step):
    """DTFx passes the input of an activity in a list."""
    return (step["input"][0] if isinstance(step["input"], list) else step["input"])["name"]
