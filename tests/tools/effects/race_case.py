"""Runs one random program under a random schedule. Then the faults end, the operator repairs, and the oracle judges."""

import random

from race_driver import Driver, Hang
from race_journal import Cancellation, Intervention, Note, Repair, Waiver
from race_oracle import Harm, Oracle
from race_programs import random_program
from race_schedule import Schedule
from race_worker import Scene, Worker


class RaceCase:
    worker_class = Worker
    # Further settings of the task hub.
    settings = {}
    # A run with enough programs must have shown these. Otherwise it could pass because its schedules have become harmless.
    important = ["plain_program_completed", "continues", "startsOver", "handlerRunsAgain", "stays", "waiver", "purge", "fire", "repeats"]

    def __init__(self, seed, hub, client, worker):
        self.random, self.hub, self.worker = random.Random(f"race {seed}"), hub, worker
        self.program = random_program(self.random)
        self.scene = Scene(f"r{seed}-", self.program)
        self.root, self.journal = self.scene.root, self.scene.journal
        self.driver = Driver(hub, client, self.scene)
        self.operator = self.driver.operator
        self.harms = []

    @property
    def state(self):
        return self.driver.state

    def run(self):
        """Returns all harms, also the exempt ones."""
        self.worker.scene, protected_payments = self.scene, None
        try:
            self.operator.start(self.root)
            self.driver.rest()
            Schedule(self.random, self.driver).play()
            self.repair_once()
            self.repair_the_rest()
            protected_payments = {key for it in self.state.unfinished_handlers() for key in self.operator.payments_of(it)}
        except Hang as hang:
            self.harms.append(Harm("hang", str(hang)))
        return self.harms + Oracle(self.scene, self.worker.hides_ends, self.hub.has_kills).judge(protected_payments)

    def repair_once(self):
        self.journal.add(Note("faults_end"))
        self.driver.drive(sends_events=self.random.random() < 0.5)
        self.scene.is_fixed = True
        self.driver.await_short_timers()
        repeats_failed = self.worker.hides_ends and self.program.has_own_error
        self.command(self.root, {"startOver": bool(self.program.handler), "repeatFailed": repeats_failed})
        self.driver.drive_until(lambda: self.driver.has_completed() or not self.must_complete())
        if self.must_complete() and self.driver.has_completed():
            self.journal.add(Note("plain_program_completed"))
        elif self.must_complete():
            self.harms.append(Harm("not repaired", "one repair has not completed this plain program"))

    def must_complete(self):
        # With hidden ends, an event or a timer may have ended the code, so such an order can need a person.
        may_need_person = self.worker.hides_ends and self.program.events
        return self.program.is_plain and not may_need_person and not self.journal.all((Cancellation, Intervention, Waiver))

    def repair_the_rest(self):
        self.command(self.root, {"startOver": True, "shiftTimers": True})
        for handler in self.state.unfinished_handlers():
            self.command(handler, {})
        for handler in self.state.unfinished_handlers():
            self.command(handler, {"startOver": True})
        if not self.driver.drive_until(lambda: not self.state.reasons or self.state.unfinished_handlers()):
            raise Hang("an instance does not end, and no unfinished compensation explains that")

    def command(self, target, options):
        """Makes passes as `durahub instance repair` does."""

        def make_pass():
            return not self.operator.repair(target, options)["isWaiting"]

        if self.state.status(target) not in (None, "completed") and not self.driver.drive_until(make_pass):
            raise Hang(f"the repair of {target} waits for ever")
        self.driver.rest()
        self.driver.drive()

    def clean_up(self):
        self.worker.scene = None
        self.scene.close()
        for instance in self.state.reasons if self.state else []:
            with self.operator.noting_refusal():
                self.hub.call("POST", instance, "/terminate", {"noHandler": True})

    def sights(self):
        """Returns what the previews have shown."""
        sights = set()
        for repair in self.journal.all(Repair):
            sights.update(it["reason"] or it["treatment"] for it in repair.groups())
            sights.update(it["effect"] for report in repair.reports for it in report.get("steps", []))
        return sights

    def headline(self):
        program = self.program
        traits = f"handler: {program.handler or 'none'}, child ids: {program.child_ids}, retry rule: {program.has_retry_rule}"
        return f"{program.name} ({traits}, short timers: {program.has_short_timers})"

    def report(self):
        lines = [self.headline(), *self.journal.lines()]
        for key, instance in self.state.instances.items() if self.state else []:
            lines.append(f"{key} is {instance['status']} {[it['text'] for it in self.state.reasons.get(key, [])]}")
        return "\n".join(lines)
