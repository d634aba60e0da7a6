"""A parent waits for the compensation of its child, so nothing is charged again before its refund."""

from contextlib import suppress
from datetime import timedelta

import grpc
import pytest
from durabletask.task import RetryPolicy, TaskFailedError, when_all, when_any
from programs import order, payout, retrying_shop, undo
from rig import REFUSED, until


def test_waiting_parent_says_so_and_gets_the_failure_after_the_refund(hub):
    handler = hub.leave_uncompensated()
    until(lambda: f"compensation of child order. Its handler {handler} has not completed" in hub.run("instance get shop"))
    hub.settle()
    assert hub.status("shop") == "running"
    hub.ledger.down.remove("refund")
    hub.run("instance repair shop")
    assert (hub.end("shop"), hub.ledger.effects) == ("failed", ["charge", "refund"])


def test_repair_of_a_waiting_parent_starts_its_child_over(hub):
    hub.leave_uncompensated()
    hub.ledger.down.clear()
    hub.run("instance repair shop --start-over")
    assert (hub.end("shop"), hub.ledger.effects) == ("shipped", ["charge", "refund", "charge", "ship"])


def fail_child_with_retry_policy(hub):
    hub.ledger.down |= {"ship", "refund"}
    hub.compensate(order, undo)
    hub.deploy(retrying_shop, order, payout, undo)
    hub.start(retrying_shop, "shop")
    (child,) = until(lambda: hub.find("name:order status:failed"))
    return child


def test_retry_policy_charges_again_only_after_the_refund(hub, sdk):
    # The repair of a sibling gives the parent a new execution id, from which JavaScript derives the ids of children.
    hub.ledger.down.add("pay")
    hub.ledger.slow.add("pay")
    fail_child_with_retry_policy(hub)
    hub.ledger.slow.clear()
    hub.await_step("shop", name="payout", state="failed")
    hub.ledger.down -= {"pay", "ship"}
    hub.run("instance repair shop", None)
    hub.settle()
    assert (hub.ledger.of("charge"), hub.status("shop")) == (["charge"], "running")
    hub.ledger.down.clear()
    hub.run("instance repair shop")
    assert hub.end_after_backoff("shop") == "shipped"
    assert [it for it in hub.ledger.effects if it != "pay ann"] == ["charge", "refund", "charge", "ship"]
    assert hub.ledger.of("pay") == ["pay ann"]


def test_waiver_lets_the_parent_continue_without_a_retry(hub, sdk):
    child = fail_child_with_retry_policy(hub)
    until(lambda: hub.ledger.of("pay"))
    hub.ledger.down.clear()
    assert "the parent shop continues" in hub.run(f"instance waive {child}")
    assert (hub.end_after_backoff("shop"), sorted(hub.ledger.effects)) == ("failed", ["charge", "pay ann"])


@pytest.mark.parametrize("remedy", ["repair", "waive"])
def test_loop_keeps_its_later_orders_while_it_waits(hub, remedy):
    def dispatcher(ctx, _):
        seller = yield ctx.wait_for_external_event("seller")
        # The child has the same generated id in each round.
        with suppress(TaskFailedError):
            yield ctx.call_sub_orchestrator(payout, input=seller)
        ctx.continue_as_new(None, save_events=True)

    hub.ledger.down |= {"pay bob", "refund"}
    hub.compensate(payout, undo)
    hub.deploy(dispatcher, payout, undo)
    hub.start(dispatcher, "loop")
    for seller in ["ann", "bob", "eve", "joe"]:
        hub.send("loop", "seller", seller)
    (handler,) = until(lambda: hub.find("due:yes status:failed"))
    hub.settle()
    hub.ledger.down.clear()
    hub.run("instance repair loop" if remedy == "repair" else f"instance waive {handler}")
    until(lambda: "pay joe" in hub.ledger.effects)
    assert hub.ledger.effects == ["pay ann", *(["refund"] if remedy == "repair" else []), "pay eve", "pay joe"]


@pytest.mark.parametrize("command", ["cancel shop", "terminate shop", "terminate shop --recursive"])
def test_stopped_parent_does_not_wait_for_a_failed_compensation(hub, command):
    def reserving_shop(ctx, _):
        yield ctx.call_activity("reserve")
        yield ctx.call_sub_orchestrator(order, instance_id="order")

    def release(ctx, _):
        yield ctx.call_activity("release")

    hub.compensate(reserving_shop, release, ["cancel", "failure"])
    hub.deploy(release)
    handler = hub.leave_uncompensated(reserving_shop)
    hub.settle()
    assert hub.status("shop") == "running"
    hub.run(f"instance {command}")
    assert (hub.end("shop"), hub.ledger.effects) == ("terminated", ["reserve", "charge", "release"])
    assert hub.find("due:yes") == [handler]


def test_no_start_replaces_an_instance_with_an_unfinished_compensation(hub):
    hub.ledger.down |= {"ship", "refund"}
    hub.compensate(order, undo)
    hub.deploy(order, undo)
    hub.start(order, "order")
    assert hub.end("order") == "failed"
    hub.ledger.down.clear()
    for replace in (lambda: hub.start(order, "order"), lambda: hub.client.restart_orchestration("order")):
        with pytest.raises(grpc.RpcError):
            replace()
    assert "repair" in hub.run("instance start order --id order --replace failed", REFUSED)
    hub.run("instance repair order")
    hub.start(order, "order")
    assert (hub.end("order"), hub.ledger.effects) == ("shipped", ["charge", "refund", "charge", "ship"])


def test_backoff_that_ends_right_after_a_siblings_failure_is_no_compensation(hub):
    def step(ctx, name):
        yield ctx.call_activity(name)

    def both(ctx, _):
        policy = RetryPolicy(first_retry_interval=timedelta(minutes=5), max_number_of_attempts=3)
        children = [
            ctx.call_sub_orchestrator(step, input="pay", instance_id="pay", retry_policy=policy),
            ctx.call_sub_orchestrator(step, input="ship", instance_id="ship"),
        ]
        (yield when_any(children)).get_result()
        yield when_all(children)
        return "done"

    hub.ledger.down |= {"pay", "ship"}
    hub.ledger.slow.add("ship")
    hub.deploy(both, step)
    hub.start(both, "both")
    hub.await_step("both", kind="timer")
    hub.run("instance suspend both")
    hub.ledger.slow.clear()
    hub.await_step("both", number=1, state="failed")
    hub.skip("6m")
    hub.run("instance resume both")
    assert hub.end("both") == "failed"

    hub.ledger.down.clear()
    hub.run("instance repair both")
    assert (hub.end("both"), sorted(hub.ledger.effects)) == ("done", ["pay", "ship"])
