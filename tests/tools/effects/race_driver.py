"""Makes one move at a time for a case, and then waits until its family is at rest."""

import time
from functools import partial

from race_code import SHORT_TIME
from race_journal import Turn
from race_operator import Operator
from race_rest import Snapshot

# These only guard against a hang.
STALL_SECONDS = 60
HARMLESS_MOVES_MAX = 200
# After this time, the operator ends a grace that waits for the work of a killed node.
PATIENCE_SECONDS = 3


class Hang(Exception):
    pass


class Driver:
    def __init__(self, hub, client, scene):
        self.hub, self.scene, self.journal, self.root = hub, scene, scene.journal, scene.root
        self.operator = Operator(hub, client, scene)
        self.stall_seconds = STALL_SECONDS * (1 + hub.has_kills)
        self.state = None

    def make(self, move):
        with self.operator.noting_refusal():
            move()
        self.rest()

    def snapshot(self):
        return Snapshot(self.hub, self.scene)

    def rest(self):
        began, delay = time.monotonic(), 0.01
        while True:
            time.sleep(delay)
            self.state = self.snapshot()
            if self.state.is_at_rest:
                break
            waited, delay = time.monotonic() - began, min(2 * delay, 0.2)
            if waited > self.stall_seconds:
                raise Hang("the family does not come to rest")
            if self.hub.has_kills and waited > PATIENCE_SECONDS:
                self.end_graces()
        if not self.scene.slow_turn:
            self.journal.add(self.state.as_rest())

    def end_graces(self):
        for instance in (it for it in self.state.stopping() if not self.state.rests(it)):
            with self.operator.noting_refusal():
                self.operator.cancel(instance, graceMilliseconds=0)

    def has_completed(self):
        return self.state.status(self.root) == "completed" and not self.state.reasons

    def await_short_timers(self):
        """Lets the timers of a failed root become overdue."""
        if self.state.status(self.root) != "failed":
            return
        waits = [due - time.time() for turn in self.journal.all(Turn) for due in turn.timers_due]
        if waits := [it for it in waits if 0 < it <= SHORT_TIME.total_seconds()]:
            time.sleep(max(waits))
            self.rest()

    def fire(self, instance, choose=min):
        if timers := self.operator.open_timers(instance):
            self.operator.fire(self.state.instances[instance], choose(timers))

    def drive_until(self, condition, seconds=None):
        """A message can still be on its way to an instance that has ended, so one rest proves nothing."""
        deadline, delay = time.monotonic() + (seconds or self.stall_seconds), 0
        while not condition():
            if time.monotonic() > deadline:
                return False
            time.sleep(delay)
            delay = min(2 * delay + 0.05, 5)
            self.rest()
            self.drive()
        return True

    def drive(self, sends_events=True):
        """Lets all work succeed. Timers fire last, so that they win no race that the code could still win."""
        for _ in range(HARMLESS_MOVES_MAX):
            if not (move := self.next_harmless_move(sends_events)):
                return
            self.make(move)
        raise Hang("the family keeps working, although nothing fails")

    def next_harmless_move(self, sends_events):
        if self.state.waiting_for("retry"):
            return self.operator.resend
        if self.state.attempts:
            return self.answer_all
        if self.operator.unsent_events and self.root in self.state.reasons:
            return self.operator.send_event if sends_events else None
        return next((partial(self.fire, it) for it in self.state.waiting_for("timer")), None)

    def answer_all(self):
        for attempt in self.state.attempts:
            self.scene.answer(attempt)
