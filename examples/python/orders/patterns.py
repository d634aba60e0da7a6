"""The patterns of the manual. Their activities stand in for real services."""

import re
from datetime import datetime, timedelta

from durabletask.entities import DurableEntity, EntityInstanceId
from durabletask.task import ActivityContext, OrchestrationContext, RetryPolicy, TaskFailedError, when_all, when_any

from .order import Steps


def total_price(ctx: OrchestrationContext, items: list[str]) -> Steps:
    lookups = [ctx.call_activity(get_price, input=item) for item in items]
    prices: list[int] = yield when_all(list(lookups))
    return sum(prices)


def quote(ctx: OrchestrationContext, items: list[str]) -> Steps:
    child_id = f"{ctx.instance_id}-price"
    price: int = yield ctx.call_sub_orchestrator("total_price", input=items, instance_id=child_id)
    shipping = 5
    return price + shipping


def notify(ctx: OrchestrationContext, text: str) -> Steps:
    policy = RetryPolicy(
        max_number_of_attempts=3,
        first_retry_interval=timedelta(seconds=1),
        backoff_coefficient=2,
        max_retry_interval=timedelta(minutes=1),
    )
    try:
        yield ctx.call_activity("send_sms", input=text, retry_policy=policy)
        return "sent by SMS"
    except TaskFailedError:
        yield ctx.call_activity("send_mail", input=text)
        return "sent by mail"


def review(ctx: OrchestrationContext, subject: str) -> Steps:
    decision = ctx.wait_for_external_event("decision")  # once, outside the loop
    for _ in range(3):
        yield ctx.call_activity("send_mail", input=f"Please review {subject}")
        first = yield when_any([decision, ctx.create_timer(timedelta(days=1))])
        if first is decision:
            return "approved" if decision.get_result() is True else "rejected"
    return "expired"


def trip(ctx: OrchestrationContext, parts: list[str]) -> Steps:
    attempted = []
    try:
        for part in parts:
            booking = f"{ctx.instance_id}/{part}"
            attempted.append(booking)
            yield ctx.call_activity("book", input=booking)
        return "booked"
    except TaskFailedError:
        for booking in reversed(attempted):
            yield ctx.call_activity("release", input=booking)
        return "not booked"


def track_parcel(ctx: OrchestrationContext, check: int) -> Steps:
    if (yield ctx.call_activity("is_delivered", input=check)):
        return f"delivered at check {check}"
    yield ctx.create_timer(ctx.current_utc_datetime + timedelta(seconds=2))
    ctx.continue_as_new(check + 1, save_events=True)
    return None


class Stock(DurableEntity):
    def add(self, count: int) -> None:
        self.set_state(self.get_state(int, 0) + count)

    def take(self, count: int) -> bool:
        if self.get_state(int, 0) < count:
            return False
        self.add(-count)
        return True


def reserve(ctx: OrchestrationContext, item: str) -> Steps:
    taken = yield ctx.call_entity(EntityInstanceId("stock", item), "take", 1)
    return "reserved" if taken else "sold out"


def daily_report(ctx: OrchestrationContext, _: None) -> Steps:
    found = re.search(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d", ctx.instance_id)
    if found is None:
        raise ValueError("the id has no planned time; start this with a schedule")
    planned = datetime.fromisoformat(found[0] + "+00:00")
    yield ctx.call_activity("send_mail", input=f"Report for {planned:%Y-%m-%d}")


def get_price(ctx: ActivityContext, item: str) -> int:
    return 10 * len(item)


def send_sms(ctx: ActivityContext, text: str) -> None:
    print("The SMS gateway is down.")
    raise ConnectionError("the SMS gateway is down")


def send_mail(ctx: ActivityContext, text: str) -> None:
    print(f"Mail: {text}")


def book(ctx: ActivityContext, booking: str) -> None:
    if booking.endswith("/yacht"):
        raise LookupError("no yacht is free")
    print(f"Booked {booking}.")


def release(ctx: ActivityContext, booking: str) -> None:
    print(f"Released {booking}.")


def is_delivered(ctx: ActivityContext, check: int) -> bool:
    return check >= 3
