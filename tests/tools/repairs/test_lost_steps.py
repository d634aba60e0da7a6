"""A step that the code may have given up is neither retried nor repeated. All other steps keep their retries."""

import pytest
from durabletask.task import TaskFailedError, when_any
from programs import HOUR, approved_order, bug, meet_bug, order
from rig import REFUSED, until

each_sdk = pytest.mark.parametrize("sdk", ["python", "javascript", "go"], indirect=True)


def withdrawable_order(ctx, answer):
    """Answers a withdrawal with a step or only with its custom status, and waits for its archiving."""
    payment, withdrawal = ctx.call_activity("pay"), ctx.wait_for_external_event("withdrawal")
    if (yield when_any([payment, withdrawal])) is payment:
        payment.get_result()
        return "paid"
    if answer == "step":
        meet_bug()
        yield ctx.call_activity("release")
    else:
        ctx.set_custom_status("withdrawn")
    yield ctx.wait_for_external_event("archive")
    meet_bug()
    return "withdrawn"


def await_custom_status(hub):
    until(lambda: hub.client.get_orchestration_state("order").serialized_custom_status)


def expect_withdrawn_and_unpaid(hub):
    hub.settle()
    hub.send("order", "archive")
    assert (hub.end("order"), hub.ledger.of("pay")) == ("withdrawn", [])


def start_in_outage(hub, program, argument=None):
    hub.rule("--activity * --retry-for 10d")
    hub.ledger.down |= {"pay", "ship"}
    hub.deploy(program)
    hub.start(program, "order", argument)


def fail_payment(hub, answer):
    hub.ledger.down.add("pay")
    hub.deploy(withdrawable_order)
    hub.start(withdrawable_order, "order", answer)
    assert hub.end("order") == "failed"
    hub.ledger.down.clear()


@pytest.mark.parametrize("answer", ["step", "status"])
def test_answer_to_an_event_ends_the_retries_of_an_older_step(hub, answer):
    start_in_outage(hub, withdrawable_order, answer)
    hub.await_backoff("order", "pay")
    hub.send("order", "withdrawal")
    assert hub.await_step("order", name="pay", state="failed")["retriesEnded"]
    hub.ledger.down.clear()
    expect_withdrawn_and_unpaid(hub)


@each_sdk
def test_empty_answer_to_an_event_ends_no_retries(hub, sdk):
    start_in_outage(hub, order)
    hub.await_backoff("order", "ship")
    hub.send("order", "note")
    hub.await_step("order", name="note", state="completed")
    hub.ledger.down.clear()
    assert (hub.end_after_backoff("order"), hub.ledger.effects) == ("shipped", ["charge", "ship"])


def test_unused_timeout_ends_no_retries_in_go(hub):
    hub.sdk = "go"
    start_in_outage(hub, approved_order)
    hub.await_step("order", kind="timer")
    hub.send("order", "approval")
    hub.await_backoff("order", "pay")
    hub.skip("61m")
    hub.await_step("order", kind="timer", state="completed")
    hub.ledger.down.clear()
    assert (hub.end_after_backoff("order"), hub.ledger.effects) == ("paid", ["pay"])


def test_repair_does_not_pay_if_a_kept_event_changes_the_custom_status(hub):
    fail_payment(hub, "status")
    hub.send("order", "withdrawal")
    hub.run("instance repair order")
    await_custom_status(hub)
    expect_withdrawn_and_unpaid(hub)


def test_repair_does_not_pay_if_an_event_has_changed_the_custom_status_before_the_failure(hub):
    hub.limit("--activity pay --pause")
    hub.deploy(withdrawable_order)
    hub.start(withdrawable_order, "order", "status")
    hub.await_step("order", name="pay")
    hub.send("order", "withdrawal")
    await_custom_status(hub)
    bug().touch()
    hub.send("order", "archive")
    assert hub.end("order") == "failed"
    bug().unlink()
    hub.limit("--activity pay --resume")
    assert hub.reasons("order") == {"order": "overtaken"}
    hub.run("instance repair order", REFUSED)
    hub.settle()
    assert hub.ledger.attempts == []


@pytest.mark.parametrize("winner", ["event", "timer"])
@pytest.mark.parametrize("delay", ["missing worker", "suspension", "hold"])
def test_turn_after_a_repair_counts_what_has_arrived_since_the_repair(hub, winner, delay):
    def reported_order(ctx, _):
        rival = ctx.wait_for_external_event("withdrawal") if winner == "event" else ctx.create_timer(HOUR)
        yield ctx.call_activity("charge")
        shipment = ctx.call_activity("ship")
        yield ctx.call_activity("report")
        meet_bug()
        if (yield when_any([shipment, rival])) is rival:
            yield ctx.call_activity("refund")
            return "refunded"

    bug().touch()
    hub.limit("--activity ship --pause")
    worker = hub.deploy(reported_order)
    hub.start(reported_order, "order")
    assert hub.end("order") == "failed"
    hub.limit("--activity ship --resume")
    if delay == "hold":
        hub.run("hub set default --hold-on bugs")
        hub.run("instance repair order")
        until(lambda: hub.find("held:yes"))
    worker.stop()
    until(lambda: hub.json("worker list")["workers"] == [])
    if delay != "hold":
        hub.run("instance repair order")
    if delay == "suspension":
        hub.client.suspend_orchestration("order")

    if winner == "event":
        hub.send("order", "withdrawal")
    else:
        hub.skip("61m")
        hub.await_step("order", kind="timer", state="completed")
    bug().unlink()
    hub.deploy(reported_order)
    if delay == "suspension":
        until(lambda: hub.status("order") == "suspended")
        hub.client.resume_orchestration("order")
    assert hub.end("order") == "refunded"
    hub.settle()
    assert hub.ledger.attempts == ["charge", "report", "refund"]


def stop_before_the_turn_of_a_repair(hub, stop):
    """The repair has removed the failed payment. A bug holds its turn, until the order is stopped."""
    hub.run("hub set default --hold-on bugs")
    bug().touch()
    hub.run("instance repair order")
    until(lambda: hub.find("held:yes"))
    hub.run(f"instance {stop} order")
    assert hub.end("order") == "terminated"
    bug().unlink()


@pytest.mark.parametrize(("stop", "option"), [("terminate", "--to-end"), ("terminate", "--to Termination"), ("cancel", "--to Termination")])
def test_turn_after_a_repair_still_decides_after_a_stop_that_is_taken_back(hub, stop, option):
    fail_payment(hub, "step")
    hub.send("order", "withdrawal")
    stop_before_the_turn_of_a_repair(hub, stop)
    preview = hub.run(f"instance reset order {option} --dry-run")
    hub.run(f"instance reset order {option} --yes")
    hub.await_step("order", name="release", state="completed")
    expect_withdrawn_and_unpaid(hub)
    assert "pay" in preview.split()


def patient_order(ctx, hours):
    """Splits its long deadline into timers of this length, as newer SDKs do."""
    payment = ctx.call_activity("pay")
    while (yield when_any([payment, ctx.create_timer(hours * HOUR)])) is not payment:
        pass
    payment.get_result()
    return "paid"


def skip_days(hub, duration):
    """Without the pause, the payment would make hundreds of attempts meanwhile."""
    hub.await_backoff("order", "pay")
    hub.limit("--activity pay --pause")
    hub.skip(duration)
    hub.await_step("order", kind="timer", state="completed")
    hub.limit("--activity pay --resume")


def test_parts_of_a_long_timer_end_no_retries(hub):
    start_in_outage(hub, patient_order, 72)
    skip_days(hub, "145h")
    until(lambda: len(hub.steps("order", kind="timer")) == 3 or hub.status("order") == "failed")
    hub.ledger.down.clear()
    assert (hub.end_after_backoff("order"), hub.ledger.effects) == ("paid", ["pay"])


@pytest.mark.parametrize("hours", [71, 73])
def test_timer_of_another_length_ends_the_retries(hub, hours):
    start_in_outage(hub, patient_order, hours)
    skip_days(hub, "74h")
    assert hub.end("order") == "failed"
    assert "timer of step 1" in hub.await_step("order", name="pay")["retriesEnded"]


@pytest.mark.parametrize("answer", ["step", "step and timer", "two timers", "status and timer", "nothing"])
def test_timer_of_three_days_with_another_answer_ends_the_retries(hub, answer):
    def three_days(ctx, _):
        yield when_any([ctx.call_activity("pay"), ctx.create_timer(72 * HOUR)])
        if "step" in answer:
            ctx.call_activity("release")
        if "status" in answer:
            ctx.set_custom_status("given up")
        if "timer" in answer:
            ctx.create_timer(72 * HOUR)
        if "timers" in answer:
            ctx.create_timer(72 * HOUR)
        yield ctx.wait_for_external_event("never")

    start_in_outage(hub, three_days)
    skip_days(hub, "73h")
    assert "timer of step 1" in hub.await_step("order", name="pay", state="failed")["retriesEnded"]
    hub.ledger.down.clear()
    hub.settle()
    assert hub.ledger.of("pay") == []


def hasty_order(ctx, end):
    """Leaves its payment behind after an hour, or at the event `leave`."""
    if end is None:
        return "continued"
    yield when_any([ctx.call_activity("pay"), ctx.create_timer(HOUR), ctx.wait_for_external_event("leave")])
    if end == "report":
        ctx.call_activity("report")
    if end == "continue":
        ctx.continue_as_new(None)
    return "given up"


def leave_queued_payment(hub, cause, end="return"):
    hub.limit("--activity pay --pause")
    hub.deploy(hasty_order)
    hub.start(hasty_order, "order", end)
    hub.await_step("order", kind="timer")
    hub.run("time advance 61m" if cause == "timer" else "instance raise order leave")
    assert hub.end("order") == ("continued" if end == "continue" else "given up")


def test_completion_in_the_turn_of_a_timer_drops_only_the_activities_of_earlier_turns(hub):
    leave_queued_payment(hub, "timer", "report")
    hub.limit("--activity pay --resume")
    until(lambda: "report" in hub.ledger.effects)
    hub.settle()
    assert hub.ledger.attempts == ["report"]
    assert "1 dropped" in hub.run("instance get order")


@pytest.mark.parametrize(("cause", "end"), [("timer", "continue"), ("event", "return")])
def test_other_unawaited_activities_still_run(hub, cause, end):
    leave_queued_payment(hub, cause, end)
    hub.limit("--activity pay --resume")
    assert until(lambda: hub.ledger.effects) == ["pay"]
    assert "dropped" not in hub.run("instance get order")


@pytest.mark.parametrize("cause", ["timer", "event"])
def test_unawaited_activity_does_not_outlast_the_retention(hub, cause):
    leave_queued_payment(hub, cause)
    hub.expire()
    assert hub.status("order") is None
    hub.run("hub set default --keep-completed 365d")
    hub.limit("--activity pay --resume")
    hub.settle()
    assert hub.ledger.attempts == []


def test_custom_status_from_before_the_failure_is_no_answer_to_an_event(hub):
    def reporting_order(ctx, _):
        ctx.set_custom_status("charging")
        try:
            yield ctx.call_activity("charge")
        except TaskFailedError:
            ctx.set_custom_status("declined")
            raise
        return (yield ctx.wait_for_external_event("address"))

    hub.ledger.down.add("charge")
    hub.deploy(reporting_order)
    hub.start(reporting_order, "order")
    assert hub.end("order") == "failed"
    hub.send("order", "address", "Storgata")
    hub.ledger.down.clear()
    hub.run("instance repair order")
    assert (hub.end("order"), hub.ledger.effects) == ("Storgata", ["charge"])
