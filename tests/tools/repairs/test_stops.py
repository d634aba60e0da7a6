"""A cancellation or a termination ends its run for good, whether it comes before or after a failure."""

from contextlib import suppress
from datetime import UTC, datetime, timedelta

import grpc
import pytest
from durabletask.task import RetryPolicy, TaskFailedError
from programs import order, payout, retrying_shop, shop, undo
from rig import NO_CHANGE, REFUSED, until

each_stop = pytest.mark.parametrize("stop", ["cancel", "terminate"])


def basket(ctx, _):
    policy = RetryPolicy(first_retry_interval=timedelta(hours=1), max_number_of_attempts=3)
    try:
        return (yield ctx.call_sub_orchestrator(order, instance_id="order", retry_policy=policy))
    except TaskFailedError as error:
        return error.details.error_type


def stubborn_shop(ctx, _):
    """Retries by hand, so it does not see that a failure is not retriable."""
    with suppress(TaskFailedError):
        return (yield from shop(ctx, None))
    yield ctx.call_activity("report")
    try:
        return (yield from shop(ctx, None))
    except TaskFailedError as error:
        return error.details.error_type


def stop_failed_order(hub, stop):
    hub.ledger.down.add("ship")
    hub.deploy(order)
    hub.start(order, "order")
    assert hub.end("order") == "failed"
    hub.run(f"instance {stop} order")
    hub.ledger.down.clear()


def start_paid_child(hub, parent):
    """The child `order` has charged. Its shipment waits until `resume_shipments`."""
    hub.limit("--activity ship --pause")
    hub.deploy(*{parent, shop, order})
    hub.start(parent, "shop")
    until(lambda: hub.status("order"))
    hub.await_step("order", name="ship")


def stop_paid_child(hub, parent, stop="cancel"):
    start_paid_child(hub, parent)
    hub.run(f"instance {stop} order")
    resume_shipments(hub)


def resume_shipments(hub):
    hub.limit("--activity ship --resume")


@each_stop
def test_retry_policy_does_not_run_a_child_that_was_stopped_during_its_compensation(hub, stop):
    hub.ledger.down.add("ship")
    hub.ledger.slow.add("refund")
    hub.compensate(order, undo, ["failure", "cancel"])
    hub.deploy(basket, order, undo)
    hub.start(basket, "basket")
    until(lambda: "refund" in hub.ledger.attempts)
    hub.run(f"instance {stop} order")
    hub.ledger.down.clear()
    hub.ledger.slow.clear()
    hub.await_step("basket", name="order", state="failed")
    assert hub.steps("basket", kind="timer") == []
    hub.end("basket")
    assert hub.ledger.effects == ["charge", "refund"]


def test_retry_policy_with_generated_ids_does_not_run_a_child_that_was_stopped_while_its_parent_waited(hub, sdk):
    hub.ledger.down |= {"ship", "refund"}
    hub.compensate(order, undo)
    hub.deploy(retrying_shop, order, payout, undo)
    hub.start(retrying_shop, "shop")
    (child,) = until(lambda: hub.find("name:order status:failed"))
    hub.run(f"instance cancel {child}")
    hub.ledger.down.clear()
    hub.run(f"instance repair {hub.handler_of(child)}")
    assert hub.end_after_backoff("shop") == "failed"
    assert [it for it in hub.ledger.effects if it != "pay ann"] == ["charge", "refund"]


@each_stop
def test_retry_policy_does_not_run_a_child_that_was_stopped_during_the_backoff(hub, stop):
    hub.ledger.down.add("ship")
    hub.deploy(basket, order)
    hub.start(basket, "basket")
    hub.await_step("basket", kind="timer")
    answer = hub.run(f"instance {stop} order")
    hub.ledger.down.clear()
    hub.skip("61m")
    assert (hub.end("basket"), hub.ledger.effects) == ("SubOrchestrationStopped", ["charge"])
    assert len(hub.steps("basket", kind="timer")) == 1
    if stop == "cancel":
        assert "new id" in answer


@each_stop
def test_retry_by_hand_does_not_run_a_stopped_child(hub, stop):
    stop_paid_child(hub, stubborn_shop, stop)
    assert (hub.end("shop"), hub.ledger.effects) == ("SubOrchestrationStopped", ["charge", "report"])


@pytest.mark.parametrize("command", ["repair", "rewind"])
def test_continued_parent_does_not_run_its_stopped_child(hub, command):
    hub.ledger.down.add("report")
    stop_paid_child(hub, stubborn_shop)
    assert hub.end("shop") == "failed"
    hub.ledger.down.clear()
    hub.run(f"instance {command} shop")
    assert (hub.end("shop"), hub.ledger.effects) == ("SubOrchestrationStopped", ["charge", "report"])


@each_stop
def test_no_command_but_a_reset_continues_a_stopped_instance(hub, stop):
    stop_failed_order(hub, stop)
    with pytest.raises(grpc.RpcError) as refusal:
        hub.client.rewind_orchestration("order")
    assert refusal.value.code() == grpc.StatusCode.FAILED_PRECONDITION
    for command in ["rewind order", "repair order", "repair order --start-over", "step order ship complete", "step order ship resend"]:
        hub.run(f"instance {command}", REFUSED)
    for action in ["rewind", "repair"]:
        hub.run(f"job create {action} id:order --yes", NO_CHANGE)
    assert (hub.status("order"), hub.ledger.attempts) == ("failed", ["charge", "ship"])

    hub.run("instance reset order --to ship --yes")
    assert (hub.end("order"), hub.ledger.effects) == ("shipped", ["charge", "ship"])


def test_activity_is_not_sent_again_during_a_cancellation(hub):
    hub.ledger.slow.add("charge")
    hub.deploy(order)
    hub.start(order, "order")
    until(lambda: hub.ledger.attempts)
    hub.run("instance cancel order")
    hub.run("instance step order charge resend", REFUSED)
    hub.ledger.slow.clear()
    assert (hub.end("order"), hub.ledger.attempts) == ("terminated", ["charge"])


def test_rewind_is_refused_if_it_would_continue_a_stopped_child(hub):
    hub.ledger.down.add("ship")
    hub.deploy(shop, order)
    hub.start(shop, "shop")
    assert hub.end("shop") == "failed"
    hub.run("instance cancel order")
    hub.ledger.down.clear()
    hub.run("instance rewind shop", REFUSED)
    assert (hub.status("shop"), hub.status("order"), hub.ledger.effects) == ("failed", "failed", ["charge"])


def test_only_a_reset_of_the_parent_starts_a_stopped_child_over(hub):
    stop_paid_child(hub, shop, "terminate")
    assert hub.end("shop") == "failed"
    hub.run("instance rewind shop", REFUSED)
    assert (hub.status("shop"), hub.status("order"), hub.ledger.effects) == ("failed", "terminated", ["charge"])
    hub.run("instance reset shop --to order --yes")
    assert (hub.end("shop"), hub.ledger.effects) == ("shipped", ["charge", "charge", "ship"])


@pytest.mark.parametrize("command", ["restart order", "start order --id order --replace failed"])
def test_client_can_begin_a_new_run_of_a_stopped_instance(hub, command):
    stop_failed_order(hub, "cancel")
    hub.run(f"instance {command}")
    assert (hub.end("order"), hub.ledger.effects) == ("shipped", ["charge", "charge", "ship"])


@pytest.mark.parametrize("parent", ["shop", "other"])
def test_new_run_of_a_parent_can_use_the_id_of_a_stopped_child(hub, parent):
    stop_paid_child(hub, shop)
    assert hub.end("shop") == "failed"
    hub.start(shop, parent)
    assert (hub.end(parent), hub.ledger.effects) == ("shipped", ["charge", "charge", "ship"])


def test_next_round_of_a_loop_can_use_the_id_of_a_stopped_child(hub):
    def loop(ctx, is_last_round):
        with suppress(TaskFailedError):
            return (yield from shop(ctx, None))
        if not is_last_round:
            ctx.continue_as_new(True)

    stop_paid_child(hub, loop)
    assert (hub.end("shop"), hub.ledger.effects) == ("shipped", ["charge", "charge", "ship"])


def test_deadline_is_no_stop(hub):
    hub.rule("--orchestration order --deadline 1h")
    start_paid_child(hub, stubborn_shop)
    hub.skip("61m")
    hub.await_step("shop", name="report")
    resume_shipments(hub)
    assert (hub.end("shop"), hub.ledger.effects) == ("shipped", ["charge", "report", "charge", "ship"])


def test_retry_of_the_grandparent_does_not_run_a_cancelled_child(hub):
    def market(ctx, _):
        policy = RetryPolicy(first_retry_interval=timedelta(milliseconds=50), max_number_of_attempts=2)
        return (yield ctx.call_sub_orchestrator(shop, instance_id="stall", retry_policy=policy))

    stop_paid_child(hub, market)
    assert (hub.end("shop"), hub.ledger.effects) == ("failed", ["charge"])


def test_deadline_of_the_parent_does_not_stop_a_failed_child_for_good(hub):
    def patient_shop(ctx, _):
        with suppress(TaskFailedError):
            return (yield from shop(ctx, None))
        yield ctx.wait_for_external_event("help")

    def market(ctx, _):
        return (yield ctx.call_sub_orchestrator(patient_shop, instance_id="stall"))

    hub.rule("--orchestration patient_shop --deadline 1d")
    hub.ledger.down.add("charge")
    hub.deploy(market, patient_shop, order)
    hub.start(market, "market")
    assert hub.end("order") == "failed"
    hub.await_step("stall", name="order", state="failed")
    hub.run("time advance 25h")
    assert hub.end("market") == "failed"
    hub.settle()
    hub.ledger.down.clear()
    hub.run("instance rewind market")
    assert (hub.end("market"), hub.ledger.effects) == ("shipped", ["charge", "ship"])


def test_retention_keeps_a_cancelled_child_while_its_parent_can_retry(hub):
    def slow_shop(ctx, _):
        with suppress(TaskFailedError):
            return (yield from shop(ctx, None))
        yield ctx.wait_for_external_event("retry")
        return (yield from shop(ctx, None))

    hub.run("hub set default --keep-terminated 1h --yes")
    stop_paid_child(hub, slow_shop)
    assert hub.end("order") == "terminated"
    # The deletion of this later instance shows that the retention has passed the child.
    hub.client.schedule_new_orchestration(order, instance_id="other", start_at=datetime.now(UTC) + timedelta(days=1))
    hub.run("instance terminate other")
    hub.end("other")
    hub.run("time advance 2h")
    until(lambda: not hub.status("other"))
    assert "could start it again" in hub.run("instance get order")
    hub.send("shop", "retry")
    assert (hub.end("shop"), hub.ledger.of("charge")) == ("failed", ["charge"])
