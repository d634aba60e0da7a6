"""The random moves of a case of the kind `stops`.

For example, a purchase fails, and its customer withdraws and cancels it during the refund. Then the backoff of its parent ends.
Each method that ends in `_moves` yields the moves that are possible now, as pairs of a function and a weight.
"""

from collections import Counter
from functools import partial

from race_journal import Turn
from stop_journal import Command, Stop, current_children

STOPPED = ("failed", "terminated")
# A case draws one of these rates for a service.
FAILURE_RATES = {"pay": [0, 0.2], "confirm": [0.6, 0.9], "book": [0.5, 0.9], "refund": [0, 0.5, 0.9], "mail": [0], "release": [0, 0.3]}
# The share of the cases that may make each move. A case with few kinds of moves gets deeper than one with all of them.
MOVE_RATES = {
    "withdraw": 0.65,
    "pause": 0.4,
    "suspend": 0.12,
    "cancel": 0.4,
    "terminate": 0.2,
    "mistake": 0.4,
    "repair": 0.75,
    "reset": 0.35,
    "rewind": 0.25,
    "complete": 0.5,
    "restart": 0.15,
    "start": 0.15,
    "waive": 0.5,
}
MOVE_COUNTS = {"withdraw": 2, "pause": 2, "repair": 3, "rewind": 2, "reset": 2}
# A job waits ten seconds before it begins.
JOB_RATE = 0.06


class StopSchedule:
    def __init__(self, random, driver, theme):
        self.random, self.driver, self.operator, self.scene = random, driver, driver.operator, driver.scene
        self.program, self.root, self.journal = self.scene.program, self.scene.root, self.scene.journal
        self.theme = theme
        self.faults_left = random.randint(2, 5)
        self.failure_rates = {service: random.choice(rates) for service, rates in (FAILURE_RATES | theme.failure_rates).items()}
        if self.program.purchase == "racing_payment":
            self.failure_rates["pay"] = 0.8
        rates = {name: 1 if name in theme.moves else rate / 4 if theme.moves else rate for name, rate in MOVE_RATES.items()}
        self.left = Counter({name: MOVE_COUNTS.get(name, 1) for name, rate in rates.items() if random.random() < rate})
        self.jobs_left = random.random() < JOB_RATE
        # The instances whose termination the operator wants to take back.
        self.mistakes = []

    @property
    def state(self):
        return self.driver.state

    def play(self):
        for _ in range(self.random.randint(12, 26)):
            moves = [*self.outside_moves(), *self.delay_moves(), *self.customer_moves(), *self.stop_moves(), *self.command_moves()]
            moves = [it for it in moves if it[1]]
            if not moves or self.driver.has_completed():
                return
            functions, weights = zip(*moves, strict=True)
            self.driver.make(self.random.choices(functions, weights)[0])

    def counted(self, name, weight, function, *arguments, **options):
        """Returns a move that a case can make only a few times."""

        def move():
            self.left[name] -= 1
            function(*arguments, **options)

        return move, weight * (self.left[name] > 0)

    def members(self):
        """Returns the status of the root and of each descendant."""
        return {key: it["status"] for key, it in sorted(self.state.instances.items()) if it["name"] != "compensation"}

    def has_failure(self, key):
        """Whether the code of this instance or of a descendant has failed last."""
        last_turns = {it.instance: it for it in self.journal.all(Turn) if it.instance.startswith(key)}
        return any(it.end.endswith("Error") for it in last_turns.values())

    def is_delayed(self, key):
        return any(it["kind"] in ("limit", "resume", "rollback") for it in self.state.reasons.get(key, []))

    def outside_moves(self):
        for attempt in self.state.attempts:
            # A slow shipment is still open when a bug fails its purchase.
            is_slow = attempt.service == "book" and self.program.purchase == "bug_beside_shipment"
            yield partial(self.answer, attempt), 1 if is_slow else 4
        if self.state.waiting_for("retry"):
            yield self.operator.resend, 3
        for instance in self.state.waiting_for("timer"):
            yield partial(self.driver.fire, instance), 3 * (not self.is_delayed(instance))

    def answer(self, attempt):
        if not self.faults_left or self.random.random() >= self.failure_rates[attempt.service]:
            return self.scene.answer(attempt)
        self.faults_left -= 1
        self.scene.answer(attempt, self.random.choice(["down", "refused"]), has_effect=self.random.random() < 0.3)

    def delay_moves(self):
        if self.operator.paused_name:
            yield self.operator.end_pause, 3
        if self.state.waiting_for("rollback"):
            yield self.operator.fix, 1.5
        for key, status in self.members().items():
            if status == "suspended":
                yield partial(self.operator.control, "resume", key), 2
            elif status == "running":
                yield self.counted("suspend", 0.7, self.operator.control, "suspend", key)

    def customer_moves(self):
        for key, status in self.members().items():
            if self.state.instances[key]["name"] == self.program.purchase_name and status != "completed":
                is_between_turns = self.is_delayed(key) or self.has_failure(key) or status in STOPPED
                weight = 8 if key in self.state.waiting_for("limit") else 3 if is_between_turns else 0.4 * (not self.theme.moves)
                if self.operator.paused_name is None and "pause" in self.theme.moves:
                    weight /= 6
                yield self.counted("withdraw", weight, self.operator.withdraw, key)

    def stop_moves(self):
        has_failed_handler = bool(self.state.unfinished_handlers())
        for key, status in self.members().items():
            if status in ("completed", "terminated"):
                continue
            weight = self.stop_weight(key, is_stuck=self.is_delayed(key) or (has_failed_handler and status == "running"))
            grace = self.random.choice([0, 3_600_000, 3_600_000])
            yield self.counted("cancel", weight, self.stop, "cancel", key, graceMilliseconds=grace)
            yield self.counted("terminate", weight, self.stop, "terminate", key, recursive=self.random.random() < 0.5)
            yield self.counted("mistake", weight * (2 if key == self.root else 0.2), self.terminate_by_mistake, key)
        if self.mistakes:
            yield self.take_back, 6

    def stop_weight(self, key, is_stuck):
        """People stop what stands still, or has failed."""
        if is_stuck:
            return 6
        if self.has_failure(key):
            return 0.3 if self.program.has_held_bug and self.program.purchase == "racing_payment" else 2
        return 0 if self.theme.moves else 0.2

    def maybe_by_job(self):
        self.operator.uses_job = self.jobs_left and self.random.random() < 0.5
        self.jobs_left &= not self.operator.uses_job

    def stop(self, action, key, **options):
        self.maybe_by_job()
        self.operator.stop(action, key, **options)

    def terminate_by_mistake(self, key):
        self.mistakes.append(key)
        self.stop("terminate", key, is_mistake=True, recursive=self.random.random() < 0.75)

    def take_back(self):
        self.run(self.operator.reset_to_end, self.mistakes.pop())

    def command_moves(self):
        """Also the commands that the server must refuse."""
        members, operator, chance = self.members(), self.operator, self.random.random
        for key, status in members.items():
            share = 1 if key == self.root else 0.2
            if status == "failed" or any(members.get(it) == "failed" for it in current_children(self.journal, key).values()):
                options = {"startOver": bool(self.program.handler) and chance() < 0.6}
                yield self.counted("repair", 4 * share, self.run, self.repair, key, options)
            if status == "failed":
                yield self.counted("rewind", 3 * share, self.run, partial(operator.rewind, repeatFailed=chance() < 0.5), key)
                yield self.counted("complete", 3 * share, self.run, self.complete, key)
            if status in STOPPED:
                yield self.counted("reset", (6 if status == "terminated" else 1.5) * share, self.run, self.reset, key)
                yield self.counted("restart", 2 * share, self.run, operator.restart, key)
                yield self.counted("start", 2 * share, self.run, operator.start_anew, key)
            elif status == "running":
                yield self.counted("reset", 0.2 * share, self.run, self.reset, key)
            if self.is_stopped_last(key):
                yield self.counted("reset", share, self.run, operator.reset_to_end, key)
        for handler in self.state.unfinished_handlers():
            yield self.counted("waive", 4, self.waive, handler)

    def is_stopped_last(self, key):
        entries = self.journal.all((Stop, Command))
        return bool(entries) and isinstance(entries[-1], Stop) and entries[-1].instance == key

    def run(self, command, *arguments):
        """With a pause, the customer and the colleagues can act between the command and its turn."""
        if self.left["pause"] > 0 and not self.operator.paused_name and self.random.random() < 0.8:
            self.left["pause"] -= 1
            self.operator.pause(self.random.choice([self.program.purchase_name] * 3 + [self.program.root_name]))
        self.maybe_by_job()
        try:
            command(*arguments)
        finally:
            self.operator.uses_job = False

    def repair(self, key, options):
        if self.program.purchase == "bug_beside_shipment" and self.random.random() < 0.85:
            self.operator.fix()
            self.driver.rest()
        self.operator.repair(key, options)

    def reset(self, key):
        if steps := self.driver.hub.steps(key):
            self.operator.reset(key, self.random.choice([steps[-1], steps[-1], self.random.choice(steps)])["number"])

    def complete(self, key):
        if steps := [it for it in self.driver.hub.steps(key) if (it["kind"], it["state"]) == ("activity", "failed")]:
            self.operator.complete(key, steps[-1]["number"])

    def waive(self, handler):
        with self.operator.noting_doubt():
            self.operator.waive(handler, is_refunded_by_hand=True)
