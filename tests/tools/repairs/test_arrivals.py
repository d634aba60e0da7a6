"""The server keeps the events and results that have arrived, until a person drops them."""

from contextlib import suppress
from datetime import timedelta

import grpc
import pytest
from durabletask.task import RetryPolicy, TaskFailedError
from programs import approved_order, undo
from rig import until


def approved_shipment(ctx, _):
    yield ctx.call_activity("reserve")
    return (yield ctx.wait_for_external_event("approval"))


def basket(ctx, attempts):
    policy = RetryPolicy(first_retry_interval=timedelta(hours=1), max_number_of_attempts=attempts) if attempts else None
    return (yield ctx.call_sub_orchestrator(approved_shipment, instance_id="order", retry_policy=policy))


def release(ctx, _):
    yield ctx.call_activity("release")


def start_basket(hub, attempts=None):
    hub.deploy(basket, approved_shipment, undo, release)
    hub.start(basket, "basket", attempts)


def first_approver(hub, reservations=1):
    """Waits for the new run of `order`, and lets bob approve it. Returns the approver that this run has read first."""
    until(lambda: len(hub.ledger.of("reserve")) == reservations)
    hub.send("order", "approval", "bob")
    return hub.end("order")


def test_event_from_the_time_of_the_compensation_reaches_the_next_attempt(hub):
    hub.ledger.down.add("reserve")
    hub.ledger.slow.add("refund")
    hub.compensate(approved_shipment, undo)
    start_basket(hub, attempts=2)
    until(lambda: "refund" in hub.ledger.attempts)
    hub.send("order", "approval", "ann")
    hub.ledger.down.clear()
    hub.ledger.slow.clear()
    hub.await_step("basket", kind="timer")
    hub.skip("61m")
    assert first_approver(hub) == "ann"


def test_event_from_the_time_of_the_backoff_reaches_the_next_attempt(hub):
    hub.ledger.down.add("reserve")
    start_basket(hub, attempts=2)
    hub.await_step("basket", kind="timer")
    hub.send("order", "approval", "ann")
    hub.ledger.down.clear()
    hub.skip("61m")
    assert first_approver(hub) == "ann"


def test_event_that_a_turn_has_seen_does_not_reach_the_next_attempt(hub):
    hub.ledger.down.add("reserve")
    hub.ledger.slow.add("reserve")
    start_basket(hub, attempts=2)
    until(lambda: hub.ledger.attempts)
    hub.send("order", "approval", "ann")
    hub.ledger.slow.clear()
    hub.await_step("basket", kind="timer")
    hub.ledger.down.clear()
    hub.skip("61m")
    assert first_approver(hub) == "bob"


@pytest.mark.parametrize(
    ("command", "approver"),
    [
        ("repair basket --start-over", "ann"),
        ("reset basket --to 0 --yes", "ann"),
        ("restart order", "bob"),
        ("start approved_shipment --id order --replace failed", "bob"),
    ],
)
def test_event_goes_with_a_child_that_starts_over_but_not_with_a_new_start(hub, command, approver):
    hub.ledger.down.add("reserve")
    hub.compensate(approved_shipment, undo)
    hub.compensate(basket, release)
    start_basket(hub)
    assert hub.end("basket") == "failed"
    hub.send("order", "approval", "ann")
    hub.ledger.down.clear()
    hub.run(f"instance {command}")
    assert first_approver(hub) == approver


def test_event_goes_with_a_child_that_a_rewind_starts_over(hub):
    hub.rule("--orchestration approved_shipment --deadline 1h")
    start_basket(hub)
    until(lambda: hub.ledger.effects)
    hub.await_step("order", name="reserve", state="completed")
    hub.skip("61m")
    assert (hub.end("order"), hub.end("basket")) == ("terminated", "failed")
    hub.send("order", "approval", "ann")
    hub.run("instance rewind basket")
    assert first_approver(hub, reservations=2) == "ann"


def test_event_for_a_completed_child_does_not_reach_its_next_run(hub):
    start_basket(hub)
    assert (first_approver(hub), hub.end("basket")) == ("bob", "bob")
    hub.send("order", "approval", "ann")
    hub.run("instance reset basket --to 0 --yes")
    assert first_approver(hub, reservations=2) == "bob"


def test_event_for_a_completed_instance_shows_as_too_late(hub):
    hub.deploy(approved_order)
    hub.start(approved_order, "order")
    hub.await_step("order", kind="timer")
    hub.skip("61m")
    assert hub.end("order") == "expired"
    hub.send("order", "approval")
    assert [(it["name"], it["state"]) for it in hub.steps("order", kind="eventReceived")] == [("approval", "tooLate")]
    assert (hub.end("order"), hub.ledger.attempts) == ("expired", [])


class Reports(grpc.UnaryUnaryClientInterceptor):
    """Collects the outcomes of activities that the server has acknowledged."""

    def __init__(self):
        self.acknowledged = []

    def intercept_unary_unary(self, continuation, details, request):
        answer = continuation(details, request)
        if details.method.endswith("/CompleteActivityTask") and answer.exception() is None:
            self.acknowledged.append(request)
        return answer


def parallel_order(ctx, _):
    payment = ctx.call_activity("charge")
    yield ctx.call_activity("reserve")
    yield payment
    yield ctx.call_activity("ship")
    return "shipped"


def end_during_charge(hub, end):
    """The order ends while its charge runs. The server then gets the result of the charge."""
    reports = Reports()
    hub.ledger.slow |= {"charge", "reserve"}
    if end == "failed":
        hub.ledger.down.add("reserve")
    hub.deploy(parallel_order, interceptors=[reports])
    hub.start(parallel_order, "order")
    until(lambda: len(hub.ledger.attempts) == 2)
    hub.ledger.slow.remove("reserve")
    if end == "terminated":
        hub.await_step("order", name="reserve", state="completed")
        hub.run("instance terminate order")
    assert hub.end("order") == end
    hub.ledger.slow.clear()
    until(lambda: len(reports.acknowledged) == 2)
    hub.ledger.down.clear()


@pytest.mark.parametrize(("end", "command"), [("failed", "repair"), ("failed", "rewind"), ("terminated", "reset --to-end --yes")])
def test_charge_whose_result_came_after_the_end_is_not_repeated(hub, end, command):
    end_during_charge(hub, end)
    hub.run(f"instance {command} order")
    assert (hub.end("order"), sorted(hub.ledger.effects)) == ("shipped", ["charge", "reserve", "ship"])


def test_charge_whose_failure_came_after_the_termination_runs_again(hub):
    hub.ledger.down.add("charge")
    end_during_charge(hub, "terminated")
    hub.run("instance reset order --to-end --yes")
    assert (hub.end("order"), hub.ledger.effects) == ("shipped", ["reserve", "charge", "ship"])


def test_failure_drops_a_queued_activity(hub):
    hub.limit("--activity charge --pause")
    hub.ledger.down.add("reserve")
    hub.deploy(parallel_order)
    hub.start(parallel_order, "order")
    assert hub.end("order") == "failed"
    hub.limit("--activity charge --resume")
    hub.settle()
    assert hub.ledger.attempts == ["reserve"]


def addressed_order(ctx, _):
    yield ctx.call_activity("reserve")
    yield ctx.call_activity("charge")
    address = yield ctx.wait_for_external_event("address")
    yield ctx.call_activity("ship", input=address["street"])
    return "shipped"


@pytest.mark.parametrize("state", ["held", "failed"])
def test_wrong_event_that_came_early_can_be_dropped(hub, state):
    if state == "held":
        hub.run("hub set default --hold-on bugs")
    hub.ledger.slow |= {"reserve", "charge"}
    hub.deploy(addressed_order)
    hub.start(addressed_order, "order")
    until(lambda: hub.ledger.attempts)
    hub.send("order", "address", {"city": "Oslo"})
    hub.ledger.slow.remove("reserve")
    until(lambda: "charge" in hub.ledger.attempts)
    assert "only while the instance is held or has failed" in hub.run("instance step order address drop", code=4)
    hub.ledger.slow.clear()
    until(lambda: hub.find("held:yes" if state == "held" else "status:failed"))

    hub.run("instance step order address drop")
    assert [it["name"] for it in hub.steps("order", state="dropped")] == ["address"]
    if state == "failed":
        hub.run("instance repair order")
    hub.send("order", "address", {"street": "Storgata"})
    assert (hub.end("order"), hub.ledger.attempts) == ("shipped", ["reserve", "charge", "ship Storgata"])


def test_drop_by_name_does_not_choose_between_the_wrong_event_and_its_correction(hub):
    hub.run("hub set default --hold-on bugs")
    hub.ledger.slow |= {"reserve", "charge"}
    hub.deploy(addressed_order)
    hub.start(addressed_order, "order")
    until(lambda: hub.ledger.attempts)
    hub.send("order", "address", {"city": "Oslo"})
    hub.ledger.slow.remove("reserve")
    until(lambda: "charge" in hub.ledger.attempts)
    hub.ledger.slow.clear()
    until(lambda: hub.find("held:yes"))
    hub.send("order", "address", {"street": "Storgata"})

    assert hub.call("instance step order address drop").returncode != 0
    wrong, _ = hub.steps("order", name="address")
    hub.run(f"instance step order {wrong['number']} drop")
    assert (hub.end("order"), hub.ledger.of("ship")) == ("shipped", ["ship Storgata"])


@pytest.mark.parametrize(("second", "approval"), [("review", "early"), ("audit", "late")])
def test_only_a_child_with_the_same_name_gets_the_events_of_its_predecessor(hub, second, approval):
    def review(ctx, key):
        yield ctx.call_activity("reserve", input=key)
        return (yield ctx.wait_for_external_event("approval"))

    def audit(ctx, key):
        return (yield from review(ctx, key))

    def reviews(ctx, _):
        with suppress(TaskFailedError):
            yield ctx.call_sub_orchestrator(review, input="a", instance_id="review")
        yield ctx.wait_for_external_event("next")
        return (yield ctx.call_sub_orchestrator(second, input="b", instance_id="review"))

    hub.ledger.down.add("reserve a")
    hub.deploy(reviews, review, audit)
    hub.start(reviews, "reviews")
    assert hub.end("review") == "failed"
    hub.send("review", "approval", "early")
    hub.send("reviews", "next")
    until(lambda: hub.ledger.effects)
    hub.send("review", "approval", "late")
    assert hub.end("reviews") == approval
