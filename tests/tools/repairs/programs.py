"""Orchestrators that several tests use. `programs.mjs` has those that also run in JavaScript, under the same names."""

import os
from datetime import timedelta
from pathlib import Path

from durabletask.task import RetryPolicy, when_all, when_any

HOUR = timedelta(hours=1)
THREE_ATTEMPTS = RetryPolicy(first_retry_interval=timedelta(milliseconds=50), max_number_of_attempts=3)


def bug():
    """The code has a bug while this file exists."""
    return Path(os.environ["BUG"])


def meet_bug():
    if bug().exists():
        raise KeyError("no such plan")


def order(ctx, _):
    yield ctx.call_activity("charge")
    yield ctx.call_activity("ship")
    return "shipped"


def undo(ctx, _):
    yield ctx.call_activity("refund")


def undo_in_child(ctx, end):
    yield ctx.call_sub_orchestrator(undo, instance_id=f"refund-{end['instanceId']}")


def shop(ctx, _):
    return (yield ctx.call_sub_orchestrator(order, instance_id="order"))


def retrying_shop(ctx, _):
    """The SDK generates the ids of the children."""
    policy = RetryPolicy(first_retry_interval=timedelta(minutes=5), max_number_of_attempts=3)
    results = yield when_all([ctx.call_sub_orchestrator(order, retry_policy=policy), ctx.call_sub_orchestrator(payout, input="ann")])
    return results[0]


def payout(ctx, seller):
    yield ctx.call_activity("pay", input=seller)


def start_payout(ctx, seller):
    return ctx.call_sub_orchestrator(payout, input=seller, instance_id=f"payout-{seller}")


def payouts(ctx, sellers):
    yield when_all([start_payout(ctx, it) for it in sellers])
    return "paid"


def fan_out(ctx, sellers):
    yield when_all([ctx.call_activity("pay", input=it) for it in sellers])
    return "paid"


def approved_order(ctx, _):
    approval, deadline = ctx.wait_for_external_event("approval"), ctx.create_timer(HOUR)
    if (yield when_any([approval, deadline])) is deadline:
        return "expired"
    deadline.cancel()
    yield ctx.call_activity("pay")
    return "paid"


def order_with_policy(ctx, _):
    yield ctx.call_activity("charge")
    yield ctx.call_activity("ship", retry_policy=THREE_ATTEMPTS)
    return "shipped"


def order_with_bug(ctx, _):
    yield ctx.call_activity("charge")
    meet_bug()
    yield ctx.call_activity("ship")
    return "shipped"


def inbox(ctx, _):
    seller = yield ctx.wait_for_external_event("seller")
    yield ctx.call_activity("pay", input=seller)
    ctx.continue_as_new(None, save_events=True)


def timed_payment(ctx, _):
    payment, deadline = ctx.call_activity("pay"), ctx.create_timer(HOUR)
    if (yield when_any([payment, deadline])) is deadline:
        yield ctx.call_activity("release")
        return "given up"
    payment.get_result()
    return "paid"


def impatient_order(ctx, _):
    """Refunds and fails if the event `stop` comes before the shipment."""
    yield ctx.call_activity("charge")
    shipment, stop = ctx.call_activity("ship"), ctx.wait_for_external_event("stop")
    if (yield when_any([shipment, stop])) is stop:
        yield ctx.call_activity("refund")
        raise RuntimeError("given up")
    shipment.get_result()


def subscription(ctx, _):
    """Charges each hour until the event `leave`."""
    leave = ctx.wait_for_external_event("leave")
    while (yield when_any([leave, ctx.create_timer(HOUR)])) is not leave:
        meet_bug()
        yield ctx.call_activity("charge")
    return "left"


def waiter(ctx, _):
    yield ctx.wait_for_external_event("never")


def leaver(ctx, plan):
    """Ends while a step is open. It began this step in an earlier turn, or in the last one."""
    begin = {
        "activity": lambda: ctx.call_activity("pay"),
        "retried": lambda: ctx.call_activity("pay", retry_policy=THREE_ATTEMPTS),
        "child": lambda: ctx.call_sub_orchestrator(waiter),
        "timer": lambda: ctx.create_timer(24 * HOUR),
        "event": lambda: ctx.wait_for_external_event("never"),
    }[plan["open"]]
    cause = ctx.wait_for_external_event("leave") if plan["cause"] == "event" else ctx.create_timer(HOUR)
    if plan["when"] == "earlier":
        yield when_any([begin(), cause])
    else:
        yield cause
        begin()
    if plan["end"] == "raise":
        raise RuntimeError("left")
    if plan["end"] == "continue":
        ctx.continue_as_new({"open": "event", "cause": "event", "when": "last", "end": "return"})
    return "left"
