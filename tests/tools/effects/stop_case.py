"""Runs one program of stop_programs.py under a schedule of stop_schedule.py. Then the faults end, and stop_oracle.py judges."""

import json
import random

from race_case import RaceCase
from race_driver import Driver, Hang
from race_journal import Note, Request
from race_oracle import Harm
from race_rest import Snapshot
from race_worker import Scene, Worker
from stop_journal import Command, Delivery, Stop
from stop_operator import StopOperator, treatments_in
from stop_oracle import StopOracle
from stop_programs import ORCHESTRATORS, random_program
from stop_schedule import StopSchedule
from stop_themes import random_theme

# The server tries a held turn again after a backoff of up to a minute.
HOLD_SECONDS = 60
# A message to an instance that has ended can be on its way while the family seems to rest.
MESSAGE_SECONDS = 30


class StopWorker(Worker):
    orchestrators = ORCHESTRATORS

    def _execute_activity(self, request, *arguments):
        super()._execute_activity(request, *arguments)
        if scene := self.scene_of(request.orchestrationInstance.instanceId):
            scene.journal.add(Delivery(Request(**json.loads(request.input.value)).token, self.current.execution))


class StopSnapshot(Snapshot):
    """An instance also rests while a pause, a suspension or a bug keeps it from its turn."""

    def __init__(self, operator):
        self.operator = operator
        super().__init__(operator.hub, operator.scene)

    def rests(self, instance):
        reasons = self.reasons[instance]
        if any(self.is_delay(instance, it) for it in reasons):
            activities = [it for it in reasons if it["name"] not in ORCHESTRATORS]
            return self.have_attempts_arrived(instance, activities) and not any(it["kind"] == "worker" for it in activities)
        return super().rests(instance)

    def is_delay(self, instance, reason):
        is_paused = self.instances[instance]["name"] == self.operator.paused_name
        match reason["kind"]:
            case "limit":
                return is_paused
            case "rollback":
                return is_paused or not self.scene.is_fixed
        return reason["kind"] == "resume"


class StopDriver(Driver):
    def __init__(self, hub, client, scene):
        super().__init__(hub, client, scene)
        self.operator = StopOperator(hub, client, scene)
        self.stall_seconds += HOLD_SECONDS

    def snapshot(self):
        return StopSnapshot(self.operator)


class StopCase(RaceCase):
    worker_class = StopWorker
    settings = {"hold-on": "bugs"}
    important = [
        *("start", "restart", "rewind", "reset", "to_end", "complete", "repair", "job", "pause", "suspend", "refused", "waiver"),
        *("cancel after a failure", "terminate after a failure", "continues", "startsOver", "stays", "plain_program_completed"),
    ]

    def __init__(self, seed, hub, client, worker):
        self.random, self.hub, self.worker = random.Random(f"stop {seed}"), hub, worker
        self.theme = random_theme(self.random)
        self.program = random_program(self.random, self.theme)
        self.scene = Scene(f"s{seed}-", self.program)
        self.root, self.journal = self.scene.root, self.scene.journal
        self.driver = StopDriver(hub, client, self.scene)
        self.operator = self.driver.operator
        self.harms = []

    def oracle(self):
        return StopOracle(self.scene, self.worker.hides_ends, self.hub.has_kills)

    def run(self):
        self.worker.scene = self.scene
        try:
            self.operator.start(self.root)
            self.driver.rest()
            schedule = StopSchedule(self.random, self.driver, self.theme)
            schedule.play()
            while schedule.mistakes:
                self.driver.make(schedule.take_back)
            self.end_faults()
            self.repair_the_rest()
            self.check_what_is_left()
        except Hang as hang:
            self.harms.append(Harm("hang", str(hang)))
        return self.harms + self.oracle().judge()

    def end_faults(self):
        self.journal.add(Note("faults_end"))
        self.operator.uses_job = False
        self.operator.fix()
        self.driver.make(self.operator.end_pause)
        for key in self.state.waiting_for("resume"):
            self.driver.make(lambda key=key: self.operator.control("resume", key))
        self.driver.drive()

    def check_what_is_left(self):
        oracle = self.oracle()

        def wrongly_stopped():
            treatments = treatments_in(self.operator.preview(self.root, "/repair"))
            return [key for key, it in treatments.items() if it == "stays" and not oracle.may_be_stopped(key)]

        if not self.driver.drive_until(lambda: not wrongly_stopped(), MESSAGE_SECONDS):
            self.harms.append(Harm("a termination is not taken back", f"a repair still calls {wrongly_stopped()} stopped"))
        elif oracle.must_complete() and self.driver.drive_until(self.driver.has_completed, MESSAGE_SECONDS):
            self.journal.add(Note("plain_program_completed"))
        elif oracle.must_complete():
            self.harms.append(Harm("not repaired", "one repair has not completed this plain program"))

    def sights(self):
        commands = self.journal.all(Command)
        stops = {f"{it.action} after a failure" for it in self.journal.all(Stop) if it.has_failed}
        return stops | {it.action for it in commands} | {treatment for it in commands for treatment in it.treatments.values()}

    def clean_up(self):
        super().clean_up()
        self.operator.end_pause()

    def headline(self):
        return f"{self.program}, theme: {self.theme.name}"
