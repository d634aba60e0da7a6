"""`reset --to-end` takes back all that a termination has done, and nothing else."""

import pytest
from durabletask.task import when_all
from programs import HOUR, approved_order, order, payout, payouts, start_payout
from rig import REFUSED, until


def approved_payouts(ctx, depth):
    """The payout of ann is a child, or with the depth 2 a grandchild."""
    child = start_payout(ctx, "ann") if depth == 1 else ctx.call_sub_orchestrator(payouts, input=["ann"], instance_id="part")
    yield when_all([child, ctx.call_sub_orchestrator(approved_order, instance_id="review")])
    return "paid"


def fail_payout_beside_review(hub, depth=1, is_failure_received=True):
    hub.ledger.down.add("pay ann")
    hub.ledger.slow.add("pay ann")
    hub.deploy(approved_payouts, approved_order, payouts, payout)
    hub.start(approved_payouts, "all", depth)
    until(lambda: hub.ledger.attempts and hub.status("review") == "running")
    if not is_failure_received:
        hub.client.suspend_orchestration("all")
        until(lambda: hub.status("all") == "suspended")
    hub.ledger.slow.clear()
    assert hub.end("payout-ann") == "failed"
    if is_failure_received:
        hub.await_step("all", state="failed")
    hub.ledger.down.clear()


def terminate_family(hub, root, *descendants):
    hub.client.terminate_orchestration(root, recursive=True)
    for it in (root, *descendants):
        assert hub.end(it) == "terminated"


def is_stopped(hub, instance):
    return "after its failure" in hub.run(f"instance get {instance}")


def terminate_payouts(hub):
    terminate_family(hub, "all", "review")
    until(lambda: is_stopped(hub, "payout-ann"))


def take_back_and_approve(hub):
    hub.run("instance reset all --to-end --yes")
    hub.client.resume_orchestration("all")
    hub.send("review", "approval")
    assert hub.end("all") == "failed"


@pytest.mark.parametrize(("depth", "is_failure_received"), [(1, True), (1, False), (2, True)])
def test_failed_descendant_can_be_repaired_again(hub, depth, is_failure_received):
    fail_payout_beside_review(hub, depth, is_failure_received)
    terminate_payouts(hub)
    take_back_and_approve(hub)
    until(lambda: not is_stopped(hub, "payout-ann"))
    hub.run("instance repair all")
    assert (hub.end("all"), hub.ledger.effects) == ("paid", ["pay", "pay ann"])


@pytest.mark.parametrize("stop", ["cancel", "terminate"])
@pytest.mark.parametrize("moment", ["before", "after"])
def test_stop_that_was_sent_to_the_failed_child_itself_stays(hub, stop, moment):
    fail_payout_beside_review(hub)
    if moment == "before":
        hub.run(f"instance {stop} payout-ann")
    terminate_payouts(hub)
    if moment == "after":
        hub.run(f"instance {stop} payout-ann", None)
    take_back_and_approve(hub)
    hub.settle()
    hub.run("instance repair all", REFUSED)
    assert (hub.reasons("payout-ann"), hub.ledger.effects) == ({"payout-ann": "stays"}, ["pay"])


def test_child_that_a_failed_descendant_awaited_continues(hub):
    def checked_review(ctx, _):
        review = ctx.call_sub_orchestrator(approved_order, instance_id="review")
        yield ctx.call_activity("report")
        return (yield review)

    def department(ctx, _):
        yield when_all([ctx.call_sub_orchestrator(checked_review, instance_id="check"), ctx.wait_for_external_event("close")])
        return "closed"

    hub.ledger.down.add("report")
    hub.deploy(department, checked_review, approved_order)
    hub.start(department, "all")
    hub.await_step("all", state="failed")
    until(lambda: hub.status("review") == "running")
    terminate_family(hub, "all", "review")
    hub.ledger.down.clear()
    hub.run("instance reset all --to-end --yes")
    until(lambda: hub.status("review") == "running")
    hub.send("review", "approval")
    assert (hub.end("review"), hub.status("check")) == ("paid", "failed")
    hub.run("instance repair all")
    hub.send("all", "close")
    assert (hub.end("all"), hub.ledger.effects) == ("closed", ["pay", "report"])


def fail_order(hub):
    hub.ledger.down.add("ship")
    hub.deploy(order)
    hub.start(order, "order")
    assert hub.end("order") == "failed"
    hub.ledger.down.clear()


def test_failed_root_stays_failed_and_can_be_repaired_again(hub):
    fail_order(hub)
    hub.run("instance terminate order")
    hub.run("instance reset order --to-end --yes")
    hub.settle()
    assert (hub.status("order"), hub.ledger.attempts) == ("failed", ["charge", "ship"])
    hub.run("instance repair order")
    assert (hub.end("order"), hub.ledger.effects) == ("shipped", ["charge", "ship"])


def test_failed_root_takes_the_termination_of_its_failed_children_back(hub):
    hub.ledger.down.add("pay")
    hub.deploy(payouts, payout)
    hub.start(payouts, "all", ["ann"])
    assert hub.end("all") == "failed"
    hub.client.terminate_orchestration("all", recursive=True)
    until(lambda: is_stopped(hub, "payout-ann"))
    hub.ledger.down.clear()
    hub.run("instance reset all --to-end --yes")
    until(lambda: not is_stopped(hub, "payout-ann"))
    hub.run("instance repair all")
    assert (hub.end("all"), hub.ledger.effects) == ("paid", ["pay ann"])


@pytest.mark.parametrize("stops", ["cancel", "cancel terminate", "terminate cancel"])
def test_cancellation_of_a_failed_root_stays(hub, stops):
    fail_order(hub)
    for stop in stops.split():
        hub.run(f"instance {stop} order", None)
    hub.run("instance reset order --to-end --yes", REFUSED)
    hub.run("instance repair order", REFUSED)
    assert (hub.status("order"), hub.ledger.effects) == ("failed", ["charge"])


def test_review_whose_time_has_passed_meanwhile_is_open_again(hub):
    def batch(ctx, _):
        return (yield ctx.call_sub_orchestrator(approved_order, instance_id="review"))

    hub.deploy(batch, approved_order)
    hub.start(batch, "batch")
    until(lambda: hub.status("review") == "running")
    terminate_family(hub, "batch", "review")
    hub.skip("2h")
    hub.run("instance reset batch --to-end --yes")
    hub.settle()
    hub.send("review", "approval")
    assert hub.end("batch") == "paid"


@pytest.mark.parametrize(("option", "hours_left"), [("", 6), ("--shift-timers", 10)])
def test_timer_that_is_not_overdue_moves_only_on_request(hub, option, hours_left):
    def reminders(ctx, _):
        yield when_all([ctx.create_timer(2 * HOUR), ctx.create_timer(10 * HOUR)])

    def expect_timer_after(hours, number):
        hub.skip(f"{hours * 60 - 30}m")
        hub.settle()
        assert hub.steps("reminders", number=number, state="completed") == []
        hub.skip("24m")
        hub.await_step("reminders", number=number, state="completed")

    hub.deploy(reminders)
    hub.start(reminders, "reminders")
    hub.await_step("reminders", kind="timer")
    terminate_family(hub, "reminders")
    hub.skip("4h")
    hub.run(f"instance reset reminders --to-end {option} --yes")
    expect_timer_after(2, number=0)
    expect_timer_after(hours_left - 2, number=1)
