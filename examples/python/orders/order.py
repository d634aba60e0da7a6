"""The order process of the tutorial."""

from collections.abc import Generator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from durabletask.task import OrchestrationContext, Task, when_any

from .activities import Parcel, Payment

# An orchestrator is a generator: it yields each step, and gets the result of this step back.
Steps = Generator[Task[Any], Any, Any]


@dataclass
class Purchase:
    item: str
    amount: int
    card: str


def order(ctx: OrchestrationContext, purchase: Purchase) -> Steps:
    payment = Payment(ctx.new_uuid(), purchase.amount, purchase.card)
    yield ctx.call_activity("charge", input=payment)

    if purchase.amount >= 1000 and not (yield from is_approved(ctx)):
        yield ctx.call_activity("refund", input=payment)
        return "refunded"

    parcel = Parcel(payment.key, purchase.item)
    yield ctx.call_activity("ship", input=parcel)
    return "shipped"


def is_approved(ctx: OrchestrationContext) -> Steps:
    approval = ctx.wait_for_external_event("approval")
    timeout = ctx.create_timer(timedelta(days=3))
    first = yield when_any([approval, timeout])
    return first is approval and approval.get_result() is True
