"""The server keeps the events, cancellations and terminations that reach an instance after its failure."""

import pytest
from programs import bug, order, payout, payouts, subscription, undo
from rig import NO_CHANGE, REFUSED, until


def approved_shipment(ctx, _):
    yield ctx.call_activity("charge")
    yield ctx.call_activity("reserve")
    approver = yield ctx.wait_for_external_event("approval")
    yield ctx.call_activity("ship")
    return approver


def fail_orders(hub, *instances, program=order, step="ship"):
    hub.ledger.down.add(step)
    hub.deploy(program)
    for instance in instances:
        hub.start(program, instance)
        assert hub.end(instance) == "failed"
    hub.ledger.down.clear()


def begin_slow_compensation(hub, program, step):
    hub.ledger.down.add(step)
    hub.ledger.slow.add("refund")
    hub.compensate(program, undo, ["failure", "cancel"])
    hub.deploy(program, undo)
    hub.start(program, "order")
    until(lambda: "refund" in hub.ledger.attempts)
    hub.ledger.down.clear()


def test_customer_who_left_during_a_bug_is_not_billed_on(hub, sdk):
    bug().touch()
    hub.deploy(subscription)
    hub.start(subscription, "ann")
    hub.await_step("ann", kind="timer")
    hub.skip("61m")
    assert hub.end("ann") == "failed"
    hub.send("ann", "leave")
    bug().unlink()
    assert "leave" in hub.run("instance repair ann")
    # This charge was due before the customer left.
    assert (hub.end("ann"), hub.ledger.effects) == ("left", ["charge"])


@pytest.mark.parametrize("command", ["repair order", "rewind order", "reset order --to reserve --yes"])
def test_event_for_a_failed_instance_arrives_when_it_continues(hub, command):
    fail_orders(hub, "order", program=approved_shipment, step="reserve")
    hub.send("order", "approval", "ann")
    assert hub.status("order") == "failed"
    hub.run(f"instance {command}")
    assert (hub.end("order"), hub.ledger.effects) == ("ann", ["charge", "reserve", "ship"])


def test_event_for_a_terminated_instance_arrives_after_a_reset(hub):
    hub.deploy(approved_shipment)
    hub.start(approved_shipment, "order")
    hub.await_step("order", name="reserve", state="completed")
    hub.client.terminate_orchestration("order")
    assert hub.end("order") == "terminated"
    hub.send("order", "approval", "ann")
    hub.run("instance reset order --to reserve --yes")
    assert hub.end("order") == "ann"


def test_new_start_inherits_neither_an_event_nor_a_termination(hub):
    fail_orders(hub, "order", program=approved_shipment, step="reserve")
    hub.send("order", "approval", "ann")
    hub.run("instance terminate order")
    hub.ledger.down.add("reserve")
    hub.start(approved_shipment, "order")
    assert hub.end("order") == "failed"
    hub.ledger.down.clear()
    hub.run("instance repair order")
    hub.send("order", "approval", "bob")
    assert hub.end("order") == "bob"


def test_starting_over_delivers_an_event_from_the_time_of_the_compensation(hub):
    begin_slow_compensation(hub, approved_shipment, "reserve")
    hub.send("order", "approval", "ann")
    hub.ledger.slow.clear()
    assert hub.end("order") == "failed"
    assert "approval" in hub.run("instance repair order --start-over")
    assert (hub.end("order"), hub.ledger.effects) == ("ann", ["charge", "refund", "charge", "reserve", "ship"])


def test_preview_of_starting_over_names_an_event_that_does_not_arrive_again(hub):
    hub.ledger.down.add("ship")
    hub.compensate(approved_shipment, undo)
    hub.deploy(approved_shipment, undo)
    hub.start(approved_shipment, "order")
    hub.send("order", "approval", "ann")
    assert hub.end("order") == "failed"
    steps = hub.json("instance repair order --start-over --dry-run")["steps"]
    assert [(it["name"], it["effect"]) for it in steps] == [("approval", "dropped")]


@pytest.mark.parametrize("request_", ["cancel", "terminate"])
def test_order_that_is_stopped_during_its_compensation_does_not_start_over(hub, request_):
    begin_slow_compensation(hub, order, "ship")
    if request_ == "cancel":
        hub.run("instance cancel order")
    else:
        hub.client.terminate_orchestration("order")
    hub.ledger.slow.clear()
    hub.end("order")
    hub.run("instance repair order --start-over", REFUSED)
    hub.settle()
    assert hub.ledger.effects == ["charge", "refund"]


def test_repair_of_a_terminated_order_only_finishes_its_compensation(hub):
    hub.ledger.down |= {"ship", "refund"}
    hub.compensate(order, undo)
    hub.deploy(order, undo)
    hub.start(order, "order")
    assert hub.end("order") == "failed"
    hub.client.terminate_orchestration("order")
    hub.ledger.down.clear()
    hub.run("instance repair order --start-over")
    hub.settle()
    assert (hub.status("order"), hub.ledger.effects) == ("failed", ["charge", "refund"])


def test_termination_of_a_failed_instance_stops_a_repair_and_a_rewind(hub):
    fail_orders(hub, "order")
    hub.client.terminate_orchestration("order")
    assert "terminated after its failure" in hub.run("instance get order")
    hub.run("instance repair order", REFUSED)
    hub.run("instance rewind order", REFUSED)
    assert (hub.status("order"), hub.ledger.effects) == ("failed", ["charge"])


@pytest.mark.parametrize("command", ["cancel", "terminate"])
def test_repair_of_the_parent_does_not_pay_a_failed_child_that_was_given_up(hub, command):
    hub.ledger.down.add("pay")
    hub.deploy(payouts, payout)
    hub.start(payouts, "all", ["ann", "bob"])
    assert hub.end("all") == "failed"
    hub.run(f"instance {command} payout-ann", None)
    hub.ledger.down.clear()
    hub.run("instance repair all", None)
    until(lambda: hub.status("payout-bob") == "completed")
    hub.settle()
    assert hub.ledger.effects == ["pay bob"]


def test_recursive_termination_reaches_failed_children(hub):
    hub.ledger.down.add("pay")
    hub.deploy(payouts, payout)
    hub.start(payouts, "all", ["ann"])
    assert hub.end("all") == "failed"
    hub.client.terminate_orchestration("all", recursive=True)
    until(lambda: hub.reasons("payout-ann") == {"payout-ann": "stays"})


def test_cancellation_is_refused_if_its_handler_can_no_longer_start(hub):
    hub.compensate(order, undo, ["cancel"])
    fail_orders(hub, "order")
    refused = hub.call("instance cancel order")
    assert (refused.returncode != 0, "terminate it" in refused.stderr) == (True, True)
    assert hub.reasons("order") == {"order": "continues"}


def test_job_stores_a_termination_only_if_its_filter_names_the_failed_status(hub):
    fail_orders(hub, "kept", "stopped")
    hub.run("job create terminate name:order --yes", NO_CHANGE)
    assert "no repair continues" in hub.run("job create terminate status:failed id:stopped --dry-run")
    hub.run("job create terminate status:failed id:stopped --yes")
    assert (hub.reasons("kept"), hub.reasons("stopped")) == ({"kept": "continues"}, {"stopped": "stays"})
