"""The durable part of the shop: one entity for each order, and one orchestration for each payment."""

from collections.abc import Generator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from durabletask.entities import DurableEntity, EntityInstanceId
from durabletask.task import OrchestrationContext, Task

from .services import Payment, pack, pick, refund, restock, ship


@dataclass
class OrderState:
    status: str = "new"  # new, open, paid, shipped or cancelled
    item: str | None = None
    # The decision for each payment: "ship" or "refund", and afterwards "shipped" or "refunded".
    payments: dict[str, str] = field(default_factory=dict)


class Order(DurableEntity):
    """Each operation is safe to repeat."""

    def place(self, item: str) -> str:
        order = self.get_state(OrderState, OrderState())
        if order.status == "new":
            order.status = "open"
            order.item = item
            self.set_state(order)
        return order.status

    def status(self) -> str:
        return self.get_state(OrderState, OrderState()).status

    def cancel(self) -> str:
        order = self.get_state(OrderState, OrderState())
        if order.status in ("new", "open"):
            order.status = "cancelled"
            self.set_state(order)
        return order.status

    def decide(self, payment_id: str) -> str:
        order = self.get_state(OrderState, OrderState())
        if payment_id not in order.payments:
            if order.status == "open":
                order.status = "paid"
                order.payments[payment_id] = "ship"
            else:
                order.payments[payment_id] = "refund"
            self.set_state(order)
        return order.payments[payment_id]

    def accepted_payment(self) -> str | None:
        """Returns the payment for which the order is being shipped."""
        payments = self.get_state(OrderState, OrderState()).payments
        return next((it for it, decision in payments.items() if decision == "ship"), None)

    def withdraw(self, payment_id: str) -> str:
        order = self.get_state(OrderState, OrderState())
        if order.payments.setdefault(payment_id, "refund") == "ship":
            order.status = "cancelled"
            order.payments[payment_id] = "refund"
        self.set_state(order)
        return order.payments[payment_id]

    def finish(self, payment_id: str) -> str:
        order = self.get_state(OrderState, OrderState())
        if order.payments[payment_id] == "ship":
            order.status = "shipped"
            order.payments[payment_id] = "shipped"
        elif order.payments[payment_id] == "refund":
            order.payments[payment_id] = "refunded"
        self.set_state(order)
        return order.payments[payment_id]


def handle_payment(ctx: OrchestrationContext, payment: Payment) -> Generator[Task[Any], Any, Any]:
    order = EntityInstanceId("order", payment.order)
    # A payment can arrive before its order. These waits add up to one day.
    for attempt in range(9):
        if (yield ctx.call_entity(order, "status")) != "new":
            break
        yield ctx.create_timer(timedelta(seconds=4**attempt))

    decision = yield ctx.call_entity(order, "decide", payment.id)
    if decision == "ship":
        for percent, step in [(25, pick), (50, pack), (75, ship)]:
            ctx.set_custom_status(percent)
            yield ctx.call_activity(step, input=payment)
    elif decision == "refund":
        yield ctx.call_activity(refund, input=payment)
    return (yield ctx.call_entity(order, "finish", payment.id))


def undo_payment(ctx: OrchestrationContext, end: dict[str, Any]) -> Generator[Task[Any], Any, Any]:
    """Durahub starts this handler after the cancellation of `handle_payment`."""
    payment = Payment(end["input"]["id"], end["input"]["order"])
    order = EntityInstanceId("order", payment.order)
    statuses = {step["name"]: step["status"] for step in end["steps"]}
    if "ship" in statuses:
        # The parcel may have left, so the cancellation is too late.
        if statuses["ship"] != "completed":
            yield ctx.call_activity(ship, input=payment)
    elif (yield ctx.call_entity(order, "withdraw", payment.id)) == "refund":
        if "pick" in statuses:
            yield ctx.call_activity(restock, input=payment)
        yield ctx.call_activity(refund, input=payment)
    return (yield ctx.call_entity(order, "finish", payment.id))
