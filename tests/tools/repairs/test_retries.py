"""Which timers end the server's retries, and what the operator sees of that."""

import pytest
from durabletask.task import when_all, when_any
from programs import HOUR, approved_order, order, timed_payment
from rig import until


@pytest.fixture(autouse=True)
def outage(hub):
    hub.rule("--activity * --retry-for 1d")
    hub.ledger.down |= {"pay", "ship", "refund"}


def test_cancelled_timer_does_not_end_the_retries_of_a_later_step(hub, sdk):
    hub.deploy(approved_order)
    hub.start(approved_order, "order")
    hub.await_step("order", kind="timer")
    hub.send("order", "approval")
    hub.await_backoff("order", "pay")
    hub.skip("61m")
    hub.await_step("order", kind="timer", state="completed")
    hub.ledger.down.clear()
    assert (hub.end_after_backoff("order"), hub.ledger.effects) == ("paid", ["pay"])


def test_paused_step_gets_its_attempt_although_an_older_timer_has_fired(hub):
    def forgetful(ctx, _):
        ctx.create_timer(HOUR)
        yield ctx.call_activity("reserve")
        yield ctx.call_activity("pay")
        return "paid"

    hub.deploy(forgetful)
    hub.start(forgetful, "order")
    hub.await_backoff("order", "pay")
    hub.limit("--activity pay --pause")
    hub.skip("61m")
    hub.await_step("order", kind="timer", state="completed")
    hub.ledger.down.clear()
    hub.limit("--activity pay --resume")
    assert (hub.end_after_backoff("order"), hub.ledger.effects) == ("paid", ["reserve", "pay"])


def test_older_timer_ends_the_retries_if_the_code_reacts_to_it(hub):
    def limited(ctx, _):
        deadline = ctx.create_timer(HOUR)
        yield ctx.call_activity("reserve")
        yield when_any([ctx.call_activity("pay"), deadline])
        yield ctx.call_activity("release")
        yield ctx.wait_for_external_event("never")

    hub.deploy(limited)
    hub.start(limited, "order")
    hub.await_backoff("order", "pay")
    hub.skip("61m")
    hub.await_step("order", name="release", state="completed")
    hub.ledger.down.clear()
    hub.settle()
    assert hub.ledger.effects == ["reserve", "release"]
    assert "timer of step 0" in hub.await_step("order", name="pay", state="failed")["retriesEnded"]


@pytest.mark.parametrize("beside", ["step", "timer"])
def test_compensation_after_a_timeout_gets_its_own_retries(hub, beside):
    def careful(ctx, _):
        yield when_any([ctx.call_activity("pay"), ctx.create_timer(HOUR)])
        refund = ctx.call_activity("refund")
        yield when_all([refund, ctx.call_activity("release")]) if beside == "step" else when_any([refund, ctx.create_timer(9 * HOUR)])
        refund.get_result()
        return "refunded"

    hub.deploy(careful)
    hub.start(careful, "order")
    hub.await_backoff("order", "pay")
    hub.skip("61m")
    until(lambda: "refund" in hub.ledger.attempts)
    hub.ledger.down.clear()
    assert (hub.end_after_backoff("order"), hub.ledger.of("refund"), hub.ledger.of("pay")) == ("refunded", ["refund"], [])


def test_step_says_which_timer_has_ended_its_retries(hub):
    hub.ledger.slow.add("release")
    hub.deploy(timed_payment)
    hub.start(timed_payment, "order")
    hub.await_backoff("order", "pay")
    hub.skip("61m")
    hub.await_step("order", name="pay", state="failed")
    assert "no further attempt, because the timer of step 1 has fired" in hub.run("instance steps order")


def test_suspension_says_that_the_attempts_go_on(hub):
    hub.deploy(order)
    hub.start(order, "order")
    hub.await_backoff("order", "ship")
    assert "retries" in hub.run("instance suspend order")
    until(lambda: hub.status("order") == "suspended")
    assert "retries go on" in hub.run("instance get order")
