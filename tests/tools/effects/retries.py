"""Gives a case a rule for the server's retries, and checks each attempt (invariant S23).

A *call* is one scheduled activity with all its attempts. The orchestrator puts a key into its input, which consists of the instance
id and the time. So a step that runs again after a reset, or that a policy in the code repeats, is a new call.

Say that an attempt fails at 10.0 s. The next one cannot be handed out before 11.0 s. If the history has shown its fired timeout at
10.4 s, that next attempt must never begin. If the timer was seen only at 11.2 s, a worker may already have the attempt, and may
begin it at any later time. So a slow machine makes the checks weaker, but never wrong.
"""

import json
import math
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import datetime

from checker import REQUESTS, kinds, require

RULE = "S23"
# All times are in seconds.
SHORTEST_PAUSE = 1
LONG_TIME = 3600
# JavaScript has only milliseconds, and the server reads the clock once for several commands.
CLOCK_ERROR = 0.02
BEGINNINGS = {*REQUESTS, "timerCreated"}


@dataclass
class Call:
    name: str
    key: str
    # The times of the worker's lines.
    begin: list = field(default_factory=list)
    failed: list = field(default_factory=list)
    done: list = field(default_factory=list)

    @property
    def instance(self):
        return self.key.rpartition("@")[0]

    @property
    def scheduled(self):
        return float(self.key.rpartition("@")[2])


class Retries:
    def __init__(self, case, random):
        self.case, self.hub, self.random = case, case.hub, random
        self.retry_for, self.timeout, self.excepted = random.choice([1, 2, LONG_TIME, LONG_TIME]), math.inf, []
        # For each call that the code no longer wants: when this was seen, and why.
        self.unwanted = {}
        # When the operator has last sent the step with a name again, or has ended it. Such a call has no rules.
        self.touched = defaultdict(float)
        self.last_repair = 0
        # The beginning and the end of each request that has ended the pauses.
        self.resends = []
        self.is_over, self.watcher = threading.Event(), None

    def begin(self, timeout_milliseconds=None):
        """Sets the rule, and lets more activities fail than in other cases."""
        chance, activities = self.random.random, self.case.activities
        if timeout_milliseconds:
            # An activity that is always too slow needs an end of its retries.
            self.timeout, self.retry_for = timeout_milliseconds / 1000, 1
        broken = sorted({*self.case.world["broken"], *(it for it in self.case.racers if chance() < 0.6)})
        self.excepted = [it for it in broken if chance() < 0.2]
        rule = {"retryForMilliseconds": self.retry_for * 1000, "retryExcept": [f"<{it}>" for it in self.excepted]}
        self.hub.send("PUT", "/limits/activity/*", rule)
        self.case.note(f"retry_rule {rule}")
        self.case.change_world(broken=broken, flaky=[it for it in activities if chance() < 0.3])
        pool = ThreadPoolExecutor(1)
        self.watcher = pool.submit(self.watch)
        pool.shutdown(wait=False)

    @property
    def has_timeout(self):
        return self.timeout < math.inf

    def touch(self, name):
        self.touched[name] = time.time()

    def accept_preview(self, preview):
        self.last_repair = time.time()
        for step in (it for it in preview["steps"] if it["effect"] in ("sentAgain", "repeats")):
            self.touch(step["name"])

    def accept_late_rewind(self, orchestrator):
        for name, ancestors in self.case.checker.ancestors.items():
            if orchestrator in ["root", *(it["name"] for it in ancestors)]:
                self.touch(name)

    def is_touched(self, call):
        return self.touched[call.name] > call.scheduled

    def resend(self, _=None):
        began = time.time()
        count = self.hub.send("POST", "/activities/s*/resend")["count"]
        self.resends.append((began, time.time()))
        self.case.note(f"resent_{'some' if count else 'none'} {began}")
        return count

    def await_pause(self):
        """Gives an activity a second to fail, so that the next action of the operator meets its pause or its next attempt."""
        end = time.time() + 1
        while time.time() < end and not any(it.failed and it.failed[-1] > time.time() - SHORTEST_PAUSE for it in self.calls()):
            time.sleep(0.05)
        time.sleep(self.random.choice([0, 0, 1.2 * SHORTEST_PAUSE]))

    def calls(self):
        calls = {}
        for word, name, key, moment in (it for it in self.case.lines() if it[0] in ("begin", "failed", "done") and len(it) == 4):
            getattr(calls.setdefault((name, key), Call(name, key)), word).append(float(moment))
        return [it for it in calls.values() if it.name != "wrong"]

    def watch(self):
        """Reads the histories while the case runs, because a continue-as-new or a reset replaces them."""
        while not self.is_over.wait(0.15):
            watched = defaultdict(list)
            for call in self.calls():
                if (call.failed or self.has_timeout) and (call.name, call.key) not in self.unwanted:
                    watched[call.instance].append(call)
            for instance, calls in watched.items():
                events, details = self.hub.events(instance), self.hub.find(instance)
                for call in calls:
                    if reason := self.why_unwanted(call, details, events):
                        self.unwanted[call.name, call.key] = time.time(), reason
                        self.case.note(f"after_{reason} {call.name} {call.key} {time.time()}")

    def why_unwanted(self, call, instance, events):
        first = next((index for index, it in enumerate(events) if is_scheduling(it, call)), None)
        if first is None:
            return "generation"
        is_stopped = not instance or instance.get("ending", {}).get("cause") or "executionTerminated" in kinds(events)
        has_older_timer_fired = False
        for index, (kind, event) in list(enumerate(zip(kinds(events), events, strict=True)))[first:]:
            if kind == "timerFired" and not is_older_timer(events, index, first):
                return "timer"
            has_older_timer_fired |= kind == "timerFired"
            if has_older_timer_fired and is_new_step(events, index):
                return "answer_to_timer"
            if is_new_step(events, index) and answers_event(events, index, first):
                return "answer_to_event"
            if kind in ("taskCompleted", "taskFailed") and event[kind].get("taskScheduledId", 0) == events[first].get("eventId", 0):
                if kind == "taskCompleted":
                    return "success"
                if not is_stopped:
                    return self.check_failure(call, events, first, index)
        return "stop" if is_stopped else "end" if instance["completedAt"] else None

    def check_failure(self, call, events, first, last):
        """The code has got a failure, which is the event `last`. Returns the reason that allows this."""
        names, failure = kinds(events), events[last]["taskFailed"]["failureDetails"]
        starts = [index for index, it in enumerate(names) if it == "orchestratorStarted"]
        turn_of_call = max(it for it in starts if it < first)
        end_of_turn = min([it for it in starts if it > last], default=len(names))
        # If a turn has seen a timer, only its last step is certainly wanted.
        is_last_step = names[first + 1] not in ("taskScheduled", "timerCreated", "subOrchestrationInstanceCreated")
        if "timerFired" in names[first if is_last_step else turn_of_call : end_of_turn]:
            return "timer"
        if any(names[it] in BEGINNINGS and answers_event(events, it, first) for it in range(first, end_of_turn)):
            return "event"
        is_down = f"<{call.name}> is down" in failure["errorMessage"]
        if is_down and call.name in self.excepted:
            return "exception"
        failed_at = datetime.fromisoformat(events[last]["timestamp"]).timestamp()
        # A repair can remove the timer that has ended the retries.
        if self.is_touched(call) or failed_at < self.last_repair or not (is_down or "Timeout" in failure["errorType"]):
            return "operator"
        waited = failed_at - min([*call.failed, call.scheduled + self.timeout])
        require(waited > self.retry_for - CLOCK_ERROR, RULE, f"the code has got the failure of {call} after only {waited:.2f} s")
        return "time"

    def stop_watching(self):
        self.is_over.set()
        if self.watcher:
            self.watcher.exception()

    def check_end(self):
        """Call this when all instances have ended."""
        require(self.resend() == 0, RULE, "an activity waits for its next attempt, although all instances have ended")
        self.stop_watching()
        self.watcher.result()
        for call in self.calls():
            if not self.is_touched(call):
                self.check_attempts(call)

    def check_attempts(self, call):
        unwanted_at, reason = self.unwanted.get((call.name, call.key), (math.inf, None))
        handed_out = call.scheduled
        for earlier, begin in enumerate(call.begin[1:]):
            self.case.note(f"further_attempt {call.name}")
            if self.hub.has_kills:
                # After a kill, a worker can get the same attempt again without a pause.
                handed_out = call.begin[earlier]
            else:
                handed_out = self.end_of_pause(self.time_of_failure(call, earlier, handed_out))
            require(begin > handed_out - CLOCK_ERROR, RULE, f"{call} has not kept its pause")
            require(unwanted_at > handed_out - CLOCK_ERROR, RULE, f"{call} was retried after its {reason}, seen at {unwanted_at}")
        if not self.hub.has_kills and not any(began < call.begin[-1] for began, _ in self.resends):
            require(len(call.begin) <= 1 + self.retry_for / SHORTEST_PAUSE, RULE, f"{call} was retried after its time")

    def time_of_failure(self, call, attempt, handed_out):
        """Returns the earliest time at which the server can have known that an attempt needs a successor."""
        # After a timeout, the attempts overlap, and a line does not say to which of them it belongs.
        if self.has_timeout:
            return min([handed_out + self.timeout, *(it for it in call.failed if it > handed_out)])
        require(attempt < len(call.failed), RULE, f"{call} has run again after its success")
        require(call.name not in self.excepted, RULE, f"{call} was retried, although its error is an exception to the rule")
        return call.failed[attempt]

    def end_of_pause(self, failed_at):
        return min([failed_at + SHORTEST_PAUSE, *(max(began, failed_at) for began, ended in self.resends if ended > failed_at)])

    def check_steps(self, name, steps):
        """`steps` is what a handler has heard about the calls with a name."""
        statuses = {it["input"]["key"]: it["status"] for it in steps}
        for call in (it for it in self.calls() if it.name == name):
            require(call.key in statuses, 9, f"the handler does not know {call}")
            # The last failure says nothing about the effects of the earlier attempts.
            is_uncertain = len(call.begin) > 1 and not self.hub.has_kills
            require(not is_uncertain or statuses[call.key] != "failed", 9, f"{call} counts as failed, and not as unknown")

    def may_be_paused(self, step):
        """Whether a cancel may have found this step between two attempts."""
        if self.has_timeout or self.hub.has_kills:
            return True
        return any(it.key == step["input"].get("key") and len(it.failed) == len(it.begin) for it in self.calls())


def is_older_timer(events, fired, call):
    """Whether the timer that fires in the event `fired` began before the turn of the event `call`."""
    names, timer = kinds(events), events[fired]["timerFired"].get("timerId", 0)
    created = max(index for index in range(fired) if names[index] == "timerCreated" and events[index].get("eventId", 0) == timer)
    return "orchestratorStarted" in names[created:call]


def answers_event(events, index, call):
    """Whether the turn of the event `index` has received an external event, and is later than the turn of the event `call`."""
    names = kinds(events)
    start = max(it for it in range(index) if names[it] == "orchestratorStarted")
    return start > call and any(it.get("eventRaised", {}).get("name", "").startswith(("go-", "from-")) for it in events[start:index])


def is_new_step(events, index):
    """A retry policy or a repair only repeats a name."""
    names = [(it.get("taskScheduled") or it.get("subOrchestrationInstanceCreated") or {}).get("name") for it in events[: index + 1]]
    return names[-1] is not None and names[-1] not in names[:-1]


def is_scheduling(event, call):
    scheduled = event.get("taskScheduled", {})
    return scheduled.get("name") == call.name and json.loads(scheduled["input"])["key"] == call.key
