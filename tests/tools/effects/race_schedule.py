"""The random moves of a case while its faults last.

For example, a schedule lets a payment fail, fires the timer that the payment races, lets the release succeed, and repairs the
failed order. Each method that ends in `_moves` yields the moves that are possible now, as pairs of a function and a weight.
"""

from concurrent.futures import Future
from functools import partial

from race_code import SERVICES
from race_journal import Answer, Cancellation, Event, Intervention, Repair, SlowTurn, Waiver

# A case draws one of these rates for a service. A failed confirmation starts a handler that has something to refund.
FAILURE_RATES = {"pay": [0.4, 0.6, 0.9], "book": [0.1, 0.3], "confirm": [0.6, 0.9], "refund": [0.3, 0.6, 0.9]}
FRUITLESS_REPAIRS_MAX = 2
STOPPED = ("failed", "terminated")


class Schedule:
    def __init__(self, random, driver):
        self.random, self.driver, self.operator, self.scene = random, driver, driver.operator, driver.scene
        self.program, self.root, self.journal = self.scene.program, self.scene.root, self.scene.journal
        self.faults_left = random.randint(2, 8)
        self.failure_rates = {it: random.choice(FAILURE_RATES.get(it, [0.2, 0.6, 0.9])) for it in SERVICES}
        self.interventions = self.draw_interventions()
        self.has_slow_worker = not self.program.handler and random.random() < 0.25

    @property
    def state(self):
        return self.driver.state

    def draw_interventions(self):
        """Most plain programs get none, so that they must complete."""
        if self.program.handler:
            rates = {"cancel": 0.3, "waive": 0.4, "purge": 0.15, "start": 0.15}
        else:
            rates = {"cancel": 0.15, "purge": 0.03}
        return {name for name, rate in rates.items() if self.random.random() < rate}

    def play(self):
        for _ in range(self.random.randint(8, 24)):
            moves = [*self.outside_moves(), *self.slow_moves(), *self.repair_moves(), *self.intervention_moves()]
            if not moves or self.driver.has_completed():
                return
            self.driver.make(self.choose(moves))

    def choose(self, moves):
        functions, weights = zip(*moves, strict=True)
        return self.random.choices(functions, weights)[0]

    def outside_moves(self):
        for attempt in self.state.attempts:
            yield partial(self.answer, attempt), 4
        in_backoff = self.state.waiting_for("retry")
        if in_backoff:
            yield self.operator.resend, 3
        # An outage often outlasts a timer, or the patience of a customer.
        rival_weight = 6 if in_backoff else 1.5
        for instance in self.state.waiting_for("timer"):
            yield partial(self.driver.fire, instance, self.random.choice), 6 if self.program.has_policy else rival_weight
        if self.operator.unsent_events:
            yield self.operator.send_event, 12 if self.program.ignores_timers else rival_weight

    def answer(self, attempt):
        rate = 0.15 if attempt.request.is_insured else self.failure_rates[attempt.service]
        if not self.faults_left or self.random.random() > rate:
            return self.scene.answer(attempt)
        self.faults_left -= 1
        error = "down" if self.random.random() < 0.6 else "refused"
        self.scene.answer(attempt, error, has_effect=self.random.random() < 0.3)

    def slow_moves(self):
        if self.has_slow_worker and self.root in self.state.reasons and len(list(self.outside_moves())) > 1:
            yield self.make_two_moves_in_one_turn, 3

    def make_two_moves_in_one_turn(self):
        """If the worker gives its turn back, both inputs share the next one. Otherwise the second input waits in the queue."""
        self.journal.add(SlowTurn())
        slow_turn = self.scene.slow_turn = Future()
        try:
            for _ in range(2):
                if moves := list(self.outside_moves()):
                    self.driver.make(self.choose(moves))
        finally:
            self.scene.slow_turn = None
            slow_turn.set_result(self.random.random() < 0.6)

    def members(self, *statuses):
        """Returns the root and its children."""
        instances = self.state.instances.items()
        return sorted(key for key, it in instances if it["status"] in statuses and self.root in (key, it["parentInstanceId"]))

    def repair_moves(self):
        last_change = max((it.at for it in self.journal.all((Answer, Event, Cancellation, Intervention, Waiver))), default=0)
        if self.members(*STOPPED) and len(self.journal.all(Repair, last_change)) < FRUITLESS_REPAIRS_MAX:
            yield self.repair_at_random, 4

    def repair_at_random(self):
        chance = self.random.random
        self.scene.is_fixed |= chance() < 0.8
        if chance() < 0.6:
            self.driver.await_short_timers()
        options = {"startOver": bool(self.program.handler) and chance() < 0.6, "shiftTimers": chance() < 0.25}
        self.operator.repair(self.root if chance() < 0.85 else self.random.choice(self.members(*STOPPED)), options)

    def intervention_moves(self):
        running_handlers = sorted(key for key in self.state.reasons if self.state.instances[key]["name"] == "compensation")
        unfinished_handlers = self.state.unfinished_handlers() if self.interventions & {"waive", "start"} else []
        if "cancel" in self.interventions and self.members("running", "failed"):
            yield self.cancel, 4 if running_handlers or self.members("failed") else 0.3
        if "purge" in self.interventions and self.members("failed"):
            yield partial(self.operator.purge_failed, self.random.random() < 0.5), 2
        if "start" in self.interventions and unfinished_handlers:
            yield self.operator.start_again if self.program.is_insured else self.start_second_order, 3
        if "waive" in self.interventions:
            for handler in running_handlers:
                yield partial(self.operator.terminate_handler, handler), 1.5
            for handler in unfinished_handlers:
                yield partial(self.operator.waive, handler, self.random.random() < 0.6), 5

    def cancel(self):
        self.interventions.remove("cancel")
        instance = self.root if self.random.random() < 0.7 else self.random.choice(self.members("running", "failed"))
        if self.random.random() < 0.5:
            self.operator.cancel(instance)
        else:
            self.operator.terminate(instance, is_recursive=self.random.random() < 0.5)

    def start_second_order(self):
        """Only the child's id can tell the server that both orders pay the same seller."""
        self.interventions.remove("start")
        if self.program.name == "single_child explicit":
            self.operator.start_second_order()
