"""The orders and the reports of one run. The seed decides them. Time counts in rounds of six hours."""

from dataclasses import dataclass, field
from random import Random

DAY = 4
# Customers order for three days, and the payment service repeats a report for three days.
ORDER_ROUNDS = 3 * DAY
REPEAT_ROUNDS = 3 * DAY


@dataclass
class Report:
    id: str
    payment: str
    order: str
    first_round: int
    # The payment service loses this number of answers, and repeats the report until it gets one.
    answers_to_lose: int
    # It also sends the report in these rounds, even after an answer.
    extra_rounds: list[int]
    # A person sends the report once more, after its key has expired.
    is_resent: bool
    is_acknowledged: bool = False

    def is_due(self, now: int) -> bool:
        is_in_period = self.first_round <= now <= self.first_round + REPEAT_ROUNDS
        return is_in_period and (not self.is_acknowledged or now in self.extra_rounds)


@dataclass
class Order:
    id: str
    place_round: int | None
    cancel_round: int | None = None
    reports: list[Report] = field(default_factory=list)
    # The shop has confirmed the cancellation.
    is_cancelled: bool = False
    # The shop has cancelled the orchestration of a paid order. Its shipment may have begun.
    is_cancelling: bool = False


def plan_report(random: Random, payment: str, order: str, first_round: int) -> Report:
    period = range(first_round, first_round + REPEAT_ROUNDS + 1)
    return Report(
        id=f"evt_{random.getrandbits(64):x}",
        payment=payment,
        order=order,
        first_round=first_round,
        answers_to_lose=random.choice([0, 0, 0, 1, 2]),
        extra_rounds=random.sample(period, random.choice([0, 0, 1, 2])),
        is_resent=random.random() < 0.3,
    )


def plan_order(random: Random, number: int, can_stay_missing: bool) -> Order:
    begin = random.randint(1, ORDER_ROUNDS)
    order = Order(f"o{number}", begin)
    if can_stay_missing and random.random() < 0.05:
        order.place_round = None
    elif random.random() < 0.35:
        order.cancel_round = begin + random.choice([0, 0, 1])

    for index in range(random.choice([1, 1, 1, 2])):
        # A payment comes before its order, at the same time, or later.
        paid = begin + random.choice([-1, 0, 0, 1, 2, 2 * DAY])
        # Some payments have two reports with different ids.
        for delay in random.choice([[0], [0], [0, 0], [0, 2]]):
            order.reports.append(plan_report(random, f"p{number}_{index}", order.id, paid + delay))
    return order
