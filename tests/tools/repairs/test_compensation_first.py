"""While a compensation is unfinished, its instance does not run again, and no code of its parent sees the failure."""

import grpc
import pytest
from durabletask.task import TaskFailedError, when_any
from programs import HOUR, order, shop, undo
from rig import REFUSED, until


def pay_by_cheque_after_failure(ctx, child):
    try:
        return (yield child)
    except TaskFailedError:
        yield ctx.call_activity("pay", input="cheque")
        return "cheque"


def cheque_shop(ctx, _):
    return (yield from pay_by_cheque_after_failure(ctx, ctx.call_sub_orchestrator(order, instance_id="order")))


def reporting_shop(ctx, _):
    child = ctx.call_sub_orchestrator(order, instance_id="order")
    yield ctx.wait_for_external_event("check")
    yield ctx.call_activity("report")
    return (yield from pay_by_cheque_after_failure(ctx, child))


def impatient_shop(ctx, _):
    """Gives its child up after an hour. It then fails if it gets the event `close`."""
    child = ctx.call_sub_orchestrator(order, instance_id=ctx.new_uuid())
    if (yield when_any([child, ctx.create_timer(HOUR)])) is not child:
        yield ctx.call_activity("release")
        yield ctx.wait_for_external_event("close")
        raise TimeoutError("the order takes too long")


def release(ctx, _):
    yield ctx.call_activity("release")


def expect_cheque_only_after_the_refund(hub, handler):
    hub.settle()
    assert (hub.status("shop"), hub.ledger.of("pay")) == ("running", [])
    hub.ledger.down.clear()
    hub.run(f"instance repair {handler}")
    assert hub.end("shop") == "cheque"
    assert [it for it in hub.ledger.effects if it not in ("report", "release")] == ["charge", "refund", "pay cheque"]


@pytest.mark.parametrize(
    ("end", "option"),
    [("cancel", "--to Termination"), ("deadline", "--to Termination"), ("terminate", "--to Termination"), ("terminate", "--to-end")],
)
def test_parent_that_had_ended_waits_again_after_a_reset(hub, end, option):
    hub.rule("--orchestration cheque_shop --deadline 1d")
    handler = hub.leave_uncompensated(cheque_shop)
    until(lambda: "compensation of child order" in hub.run("instance get shop"))
    hub.run("time advance 25h" if end == "deadline" else f"instance {end} shop")
    assert hub.end("shop") == "terminated"
    hub.run(f"instance reset shop {option} --yes")
    expect_cheque_only_after_the_refund(hub, handler)


def test_parent_waits_again_if_the_failure_came_during_its_cancellation(hub):
    hub.ledger.down |= {"ship", "refund"}
    hub.ledger.slow.add("refund")
    hub.compensate(order, undo)
    hub.deploy(cheque_shop, order, undo)
    hub.start(cheque_shop, "shop")
    until(lambda: "refund" in hub.ledger.attempts)
    hub.run("instance cancel shop")
    hub.ledger.slow.clear()
    assert (hub.end("order"), hub.end("shop")) == ("failed", "terminated")
    hub.run("instance reset shop --to Termination --yes")
    expect_cheque_only_after_the_refund(hub, hub.handler_of("order"))


def fail_waiting_parent(hub):
    hub.ledger.down.add("report")
    handler = hub.leave_uncompensated(reporting_shop)
    hub.send("shop", "check")
    assert hub.end("shop") == "failed"
    hub.ledger.down.remove("report")
    return handler


@pytest.mark.parametrize("has_handler", [False, True])
def test_parent_that_had_failed_waits_again_after_a_reset(hub, has_handler):
    if has_handler:
        hub.compensate(reporting_shop, release)
        hub.deploy(release)
    handler = fail_waiting_parent(hub)
    hub.run("instance reset shop --to report --yes")
    hub.await_step("shop", name="report", state="completed")
    expect_cheque_only_after_the_refund(hub, handler)


@pytest.mark.parametrize("command", ["repair", "rewind"])
def test_failed_parent_does_not_continue_with_the_failure_of_an_uncompensated_child(hub, command):
    handler = fail_waiting_parent(hub)
    hub.run(f"instance {command} shop", None)
    hub.settle()
    assert (hub.ledger.of("charge"), hub.ledger.of("pay"), hub.find("due:yes")) == (["charge"], [], [handler])


@pytest.mark.parametrize("option", ["", "--no-wait"])
def test_parent_does_not_see_the_failure_of_a_child_that_starts_over_after_its_repaired_handler(hub, option):
    hub.leave_uncompensated(cheque_shop)
    hub.ledger.down.clear()
    hub.run(f"instance repair shop --start-over {option}")
    assert (hub.end("shop"), hub.ledger.effects) == ("shipped", ["charge", "refund", "charge", "ship"])


def begin_refund(hub, parent):
    hub.ledger.down.add("ship")
    hub.ledger.slow.add("refund")
    hub.compensate(order, undo)
    hub.deploy(parent, order, undo)
    hub.start(parent, "shop")
    until(lambda: "refund" in hub.ledger.attempts)
    hub.ledger.down.clear()


def start_over_during_refund(hub, parent):
    begin_refund(hub, parent)
    hub.run("instance repair shop --start-over --no-wait")


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_result_names_a_start_over_only_if_it_has_happened(hub, is_cancelled):
    begin_refund(hub, cheque_shop)
    repair = hub.begin("instance repair shop --start-over")
    next(line for line in repair.stdout if "waits for a handler" in line)
    if is_cancelled:
        hub.run("instance cancel shop")
        repair.wait()
    hub.ledger.slow.clear()
    result = repair.stdout.read()
    hub.end("shop")
    assert ("1 starts over (order)" in result, hub.ledger.effects.count("charge") == 2) == (not is_cancelled,) * 2, result


def test_parent_does_not_see_the_failure_of_a_child_that_starts_over_after_its_running_handler(hub):
    start_over_during_refund(hub, cheque_shop)
    hub.settle()
    assert hub.ledger.effects == ["charge"]
    hub.ledger.slow.clear()
    assert (hub.end("shop"), hub.ledger.effects) == ("shipped", ["charge", "refund", "charge", "ship"])


def test_child_does_not_start_over_if_it_is_cancelled_meanwhile(hub):
    start_over_during_refund(hub, cheque_shop)
    hub.run("instance cancel order")
    hub.ledger.slow.clear()
    assert (hub.end("shop"), hub.ledger.effects) == ("cheque", ["charge", "refund", "pay cheque"])


def test_child_does_not_start_over_if_its_parent_gives_it_up_meanwhile(hub):
    start_over_during_refund(hub, impatient_shop)
    hub.skip("61m")
    hub.await_step("shop", name="release", state="completed")
    hub.ledger.slow.clear()
    until(lambda: hub.find("name:undo status:completed"))
    hub.settle()
    assert hub.ledger.effects == ["charge", "release", "refund"]


def expect_refused_start(hub, program, instance):
    with pytest.raises(grpc.RpcError) as refusal:
        hub.start(program, instance)
    assert refusal.value.code() == grpc.StatusCode.ALREADY_EXISTS


def test_no_start_replaces_the_parent_of_an_uncompensated_child(hub):
    hub.ledger.down |= {"ship", "refund"}
    hub.compensate(order, undo)
    hub.deploy(impatient_shop, order, undo)
    hub.start(impatient_shop, "shop")
    (handler,) = until(lambda: hub.find("due:yes"))
    hub.skip("61m")
    hub.send("shop", "close")
    assert hub.end("shop") == "failed"
    hub.ledger.down.clear()
    expect_refused_start(hub, impatient_shop, "shop")
    hub.run(f"instance repair {handler}")
    hub.start(impatient_shop, "shop")
    assert (hub.end("shop"), hub.ledger.effects) == (None, ["charge", "release", "refund", "charge", "ship"])


def test_no_start_replaces_the_child_of_an_uncompensated_parent(hub):
    hub.ledger.down |= {"ship", "refund"}
    hub.compensate(shop, undo)
    hub.deploy(shop, order, undo)
    hub.start(shop, "shop")
    assert hub.end("shop") == "failed"
    hub.ledger.down.clear()
    expect_refused_start(hub, order, "order")
    hub.run(f"instance repair {hub.handler_of('shop')}")
    hub.start(order, "order")
    assert (hub.end("order"), hub.ledger.effects) == ("shipped", ["charge", "refund", "charge", "ship"])


def refund_each_item(ctx, _):
    """Goes on after a failed refund, so a repair cannot continue it."""
    left = []
    for item in range(3):
        try:
            yield ctx.call_activity("refund", input=item)
        except TaskFailedError:
            left.append(item)
    if left:
        raise RuntimeError(f"not refunded: {left}")


def fail_refunds(hub, failing):
    hub.ledger.down |= {"ship", failing}
    hub.compensate(order, refund_each_item)
    hub.deploy(order, refund_each_item)
    hub.start(order, "order")
    assert hub.end("order") == "failed"
    hub.ledger.down.clear()


def test_handler_with_a_completed_refund_starts_over_only_on_request(hub):
    fail_refunds(hub, "refund 1")
    hub.run("instance repair order", REFUSED)
    hub.settle()
    assert (hub.reasons("order"), hub.ledger.of("refund")) == ({"order": "handlerHasCompletedStep"}, ["refund 0", "refund 2"])
    hub.run("instance repair order --start-over")
    assert hub.end("order") == "shipped"
    assert hub.ledger.effects[3:] == ["refund 0", "refund 1", "refund 2", "charge", "ship"]


def test_handler_without_a_completed_refund_starts_over_by_itself(hub):
    fail_refunds(hub, "refund")
    hub.run("instance repair order")
    assert (hub.find("due:yes"), hub.ledger.effects) == ([], ["charge", "refund 0", "refund 1", "refund 2"])


def test_child_does_not_start_over_if_an_event_may_have_won_in_its_parent(hub):
    def withdrawable_shop(ctx, _):
        child = ctx.call_sub_orchestrator(order, instance_id="order")
        if (yield when_any([child, ctx.wait_for_external_event("withdrawal")])) is child:
            return child.get_result()
        yield ctx.call_activity("release")
        return "withdrawn"

    handler = hub.leave_uncompensated(withdrawable_shop)
    hub.end(handler)
    hub.ledger.slow.add("refund")
    hub.ledger.down.clear()
    hub.run("instance repair shop --start-over --no-wait", code=None)
    until(lambda: hub.ledger.attempts.count("refund") == 2)
    hub.run("instance suspend shop")
    until(lambda: hub.status("shop") == "suspended")
    hub.send("shop", "withdrawal")
    hub.ledger.slow.clear()
    until(lambda: not hub.find("due:yes"))
    hub.settle()
    hub.run("instance resume shop")
    assert hub.end("shop") == "withdrawn"
    hub.settle()
    assert hub.ledger.effects == ["charge", "refund", "release"]


def test_request_to_start_over_ends_when_the_handler_fails_again(hub):
    handler = hub.leave_uncompensated(cheque_shop)
    hub.end(handler)
    hub.run("instance repair shop --start-over", code=None)
    assert (hub.ledger.attempts.count("refund"), hub.end(handler)) == (2, "failed")
    expect_cheque_only_after_the_refund(hub, handler)


def test_starting_event_does_not_replace_a_parent_whose_child_is_not_compensated(hub):
    def closing_shop(ctx, _):
        yield when_any([ctx.call_sub_orchestrator(order, instance_id="order"), ctx.wait_for_external_event("close")])
        raise TimeoutError("the order takes too long")

    hub.end(hub.leave_uncompensated(closing_shop))
    hub.send("shop", "close")
    assert hub.end("shop") == "failed"
    refusal = hub.run("instance raise shop hello --start closing_shop --replace failed", code=REFUSED)
    assert ("compensation of its relative" in refusal, hub.status("shop")) == (True, "failed")
