"""A bug holds its instance. After the fix, the instance continues with the present time, and with all its events."""

from datetime import timedelta

import pytest
from durabletask.task import when_any
from programs import HOUR, meet_bug, order_with_bug, subscription
from rig import until


def account(ctx, _):
    return (yield ctx.call_sub_orchestrator(subscription, instance_id="ann"))


def impatient_shop(ctx, _):
    yield when_any([ctx.call_sub_orchestrator(order_with_bug, instance_id="order"), ctx.create_timer(HOUR)])
    return "given up"


@pytest.mark.parametrize(("program", "root"), [(subscription, "ann"), (account, "account")])
def test_customer_who_left_during_a_hold_is_not_billed_on(hub, program, root):
    hub.deploy_bug(subscription, account)
    hub.start(program, root)
    until(lambda: hub.status("ann") == "running")
    hub.skip("61m")
    hub.await_held("ann")
    hub.send("ann", "leave")
    hub.skip("5h")
    assert (hub.held(), hub.status(root), hub.ledger.attempts) == (["ann"], "running", [])
    hub.deploy_fix(subscription, account)
    # This charge was due before the customer left.
    assert (hub.end(root), hub.ledger.effects, hub.held()) == ("left", ["charge"], [])


def test_fixed_code_sees_the_present_time(hub):
    def dunning(ctx, _):
        yield ctx.create_timer(HOUR)
        meet_bug()
        first_attempt = ctx.current_utc_datetime
        yield ctx.call_activity("charge")
        yield ctx.create_timer(first_attempt + timedelta(days=2))
        yield ctx.call_activity("charge")
        return "lapsed"

    hub.deploy_bug(dunning)
    hub.start(dunning, "ann")
    hub.await_step("ann", kind="timer")
    hub.skip("61m")
    hub.await_held("ann")
    hub.skip("9d")
    hub.deploy_fix(dunning)
    hub.await_step("ann", kind="timer", state="open")
    hub.skip("47h")
    hub.settle()
    assert hub.ledger.effects == ["charge"]
    hub.skip("1h")
    assert (hub.end("ann"), hub.ledger.effects) == ("lapsed", ["charge", "charge"])


def test_only_an_approval_that_came_in_time_beats_its_overdue_timer(hub):
    def claim(ctx, _):
        deadline, approval = ctx.create_timer(HOUR), ctx.wait_for_external_event("approval")
        yield ctx.call_activity("report")
        meet_bug()
        return "approved" if (yield when_any([deadline, approval])) is approval else "expired"

    hub.deploy_bug(claim)
    hub.start(claim, "early")
    hub.start(claim, "late")
    hub.await_held("early", "late")
    hub.send("early", "approval")
    hub.skip("61m")
    hub.await_step("late", kind="timer", state="completed")
    hub.send("late", "approval")
    hub.deploy_fix(claim)
    assert (hub.end("early"), hub.end("late")) == ("approved", "expired")


def test_events_keep_their_order_during_a_hold_of_the_first_turn(hub):
    def collector(ctx, count):
        meet_bug()
        numbers = []
        for _ in range(count):
            numbers.append((yield ctx.wait_for_external_event("number")))
        return numbers

    hub.deploy_bug(collector)
    hub.start(collector, "numbers", 1000)
    hub.await_held("numbers")
    for number in range(1000):
        hub.send("numbers", "number", number)
    hub.deploy_fix(collector)
    assert hub.end("numbers") == list(range(1000))


def test_held_turn_leaves_neither_a_step_nor_a_custom_status(hub):
    def hasty(ctx, _):
        ctx.set_custom_status("paying")
        payment = ctx.call_activity("pay")
        meet_bug()
        yield payment
        return "paid"

    hub.deploy_bug(hasty)
    hub.start(hasty, "order")
    hub.await_held("order")
    hub.settle()
    assert (hub.custom_status("order"), hub.ledger.attempts) == (None, [])
    hub.deploy_fix(hasty)
    assert (hub.end("order"), hub.ledger.attempts) == ("paid", ["pay"])


def test_held_instance_shows_its_error_and_advises_a_fix(hub):
    hub.deploy_bug(order_with_bug)
    hub.start(order_with_bug, "order")
    hub.await_held("order")
    text = hub.run("instance get order")
    for part in ["Held by KeyError", "deploy a fix", "no such plan", "in order_with_bug", "in meet_bug"]:
        assert part in text
    assert "does not fit the history" not in text


def test_health_counts_held_instances_by_name_and_error(hub):
    def reader(ctx, data):
        yield ctx.call_activity("pay", input=data["amount"])

    hub.deploy_bug(reader)
    inputs = {"ann": {}, "bob": {}, "eve": 7}
    for instance, data in inputs.items():
        hub.start(reader, instance, data)
    hub.await_held(*inputs)
    groups = {it["errorType"]: it for it in hub.health("reader")["held"]}
    assert {error: it["count"] for error, it in groups.items()} == {"KeyError": 2, "TypeError": 1}
    assert (groups["TypeError"]["instanceId"], groups["KeyError"]["errorMessage"]) == ("eve", "'amount'")
    assert "KeyError" in hub.run("hub health")

    hub.client.terminate_orchestration("eve")
    assert hub.end("eve") == "terminated"
    assert [it["errorType"] for it in hub.health("reader")["held"]] == ["KeyError"]


def test_repair_says_what_a_held_instance_waits_for(hub):
    hub.deploy_bug(order_with_bug)
    hub.start(order_with_bug, "order")
    hub.await_held("order")
    repair = hub.call("instance repair order")
    text = repair.stdout + repair.stderr
    assert (repair.returncode != 0, "KeyError" in text, "deploy a fix" in text) == (True, True, True), text
    assert hub.held() == ["order"]
    hub.deploy_fix(order_with_bug)
    assert (hub.end("order"), hub.ledger.effects) == ("shipped", ["charge", "ship"])


def test_held_child_says_that_its_parent_has_finished(hub):
    def mentions_finished_parent():
        return any("parent" in line and "finished" in line for line in hub.run("instance get order").splitlines())

    hub.deploy_bug(impatient_shop, order_with_bug)
    hub.start(impatient_shop, "shop")
    hub.await_held("order")
    assert not mentions_finished_parent()
    hub.skip("61m")
    assert hub.end("shop") == "given up"
    assert mentions_finished_parent()
    # This is the danger of which the text warns.
    hub.deploy_fix(impatient_shop, order_with_bug)
    assert (hub.end("order"), hub.ledger.effects) == ("shipped", ["charge", "ship"])
