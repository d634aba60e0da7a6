"""A repair runs no step that the code has given up, and the repaired code sees the present time."""

import pytest
from durabletask.task import when_any
from programs import HOUR, bug, impatient_order, meet_bug, payout, start_payout, timed_payment
from rig import REFUSED, until


def test_payment_whose_timer_has_fired_is_not_repeated(hub, sdk):
    hub.rule("--activity pay --retry-for 1d")
    hub.ledger.down.add("pay")
    hub.deploy(timed_payment)
    hub.start(timed_payment, "order")
    hub.await_backoff("order", "pay")
    hub.skip("61m")
    hub.end("order")
    hub.ledger.down.clear()
    hub.run("instance repair order", None)
    hub.settle()
    assert hub.ledger.of("pay") == []


def test_payment_whose_timer_is_overdue_needs_new_time(hub, sdk):
    hub.ledger.down.add("pay")
    hub.deploy(timed_payment)
    hub.start(timed_payment, "order")
    assert hub.end("order") == "failed"
    hub.skip("2h")
    hub.ledger.down.clear()
    assert "--shift-timers" in hub.run("instance repair order", REFUSED)
    hub.run("instance repair order --shift-timers")
    assert (hub.end("order"), hub.ledger.effects) == ("paid", ["pay"])


def test_refunded_order_is_not_shipped(hub, sdk):
    hub.limit("--activity ship --pause")
    hub.deploy(impatient_order)
    hub.start(impatient_order, "order")
    hub.await_step("order", name="ship")
    hub.send("order", "stop")
    assert hub.end("order") == "failed"
    hub.limit("--activity ship --resume")
    hub.run("instance repair order", REFUSED)
    hub.settle()
    assert hub.ledger.effects == ["charge", "refund"]


def test_kept_event_lets_the_code_give_up_a_failed_step(hub, sdk):
    hub.ledger.down.add("ship")
    hub.deploy(impatient_order)
    hub.start(impatient_order, "order")
    assert hub.end("order") == "failed"
    hub.send("order", "stop")
    hub.ledger.down.clear()
    hub.run("instance repair order")
    until(lambda: hub.ledger.effects != ["charge"])
    hub.settle()
    assert hub.ledger.effects == ["charge", "refund"]


@pytest.mark.parametrize("loser", ["activity", "child", "child of a running parent"])
def test_step_that_has_lost_against_a_timer_stays_given_up(hub, loser):
    def hasty(ctx, _):
        yield when_any([ctx.call_activity("pay") if loser == "activity" else start_payout(ctx, "ann"), ctx.create_timer(HOUR)])
        yield ctx.call_activity("release")
        if "running" in loser:
            yield ctx.wait_for_external_event("never")
        raise RuntimeError("given up")

    hub.limit("--activity pay --pause")
    hub.ledger.down.add("pay")
    hub.deploy(hasty, payout)
    hub.start(hasty, "order")
    hub.await_step("order", kind="timer")
    hub.skip("61m")
    hub.await_step("order", name="release", state="completed")
    if "running" not in loser:
        assert hub.end("order") == "failed"
    hub.limit("--activity pay --resume")
    if loser != "activity":
        assert hub.end("payout-ann") == "failed"
    if "running" in loser:
        hub.await_step("order", name="payout", state="failed")
    hub.ledger.down.clear()
    text = hub.run("instance repair order", None)
    hub.settle()
    assert hub.ledger.effects == ["release"]
    assert "needs a person" in text


def test_repaired_code_gets_the_whole_time_of_a_new_timer(hub):
    def refund_request(ctx, _):
        yield ctx.call_activity("reserve")
        meet_bug()
        approval = ctx.wait_for_external_event("approval")
        return "approved" if (yield when_any([approval, ctx.create_timer(HOUR)])) is approval else "expired"

    bug().touch()
    hub.deploy(refund_request)
    hub.start(refund_request, "request")
    assert hub.end("request") == "failed"
    hub.skip("9d")
    bug().unlink()
    hub.run("instance repair request")
    hub.await_step("request", kind="timer")
    hub.settle()
    hub.send("request", "approval")
    assert hub.end("request") == "approved"
