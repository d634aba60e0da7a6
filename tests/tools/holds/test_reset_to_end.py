"""`reset --to-end` takes a termination back, and repeats no completed step."""

import pytest
from durabletask.task import TaskFailedError, when_all
from programs import approved_order, order, order_with_bug, payout, payouts, undo
from rig import REFUSED, until


def paid_order(ctx, _):
    yield ctx.call_activity("charge", input=ctx.instance_id)
    approver = yield ctx.wait_for_external_event("approval")
    yield ctx.call_activity("ship", input=ctx.instance_id)
    return approver


@pytest.fixture(params=["command", "job"])
def reset(request, hub):
    """Runs a test once with each way to reset. The function returns whether the server has accepted the reset."""

    def with_command(instance, options=""):
        ended = hub.call(f"instance reset {instance} --to-end {options} --yes")
        print(ended)
        assert ended.returncode in (0, REFUSED)
        return ended.returncode == 0

    def with_job(instance, options=""):
        words = f"reset id:{instance} --to-end {options}"
        if hub.json(f"job create {words} --dry-run")["affected"] == 0:
            return False
        return hub.finish_job(words)["changed"] > 0

    return with_command if request.param == "command" else with_job


def pay(hub, *instances):
    hub.deploy(paid_order, undo)
    for instance in instances:
        hub.start(paid_order, instance)
    for instance in instances:
        hub.await_step(instance, name="charge", state="completed")


def terminate(hub, instance, *descendants):
    hub.client.terminate_orchestration(instance, recursive=bool(descendants))
    for it in (instance, *descendants):
        assert hub.end(it) == "terminated"


def assert_refused(hub, reset, instance, reason):
    status, attempts = hub.status(instance), list(hub.ledger.attempts)
    assert not reset(instance)
    assert reason in hub.run(f"instance reset {instance} --to-end --yes", REFUSED)
    hub.settle()
    assert (hub.status(instance), hub.ledger.attempts) == (status, attempts)


def test_one_job_takes_back_a_wrong_job(hub):
    orders = [f"order-{it:02}" for it in range(20)]
    pay(hub, *orders, "fraud")
    terminate(hub, "fraud")
    mistake = hub.finish_job("terminate name:paid_order")
    until(lambda: hub.find("status:running") == [])
    assert "REPEATS" not in hub.run(f"job create reset {mistake['resultFilter']} --to-end --dry-run")
    assert hub.finish_job(f"reset {mistake['resultFilter']} --to-end")["changed"] == 20
    for instance in orders:
        hub.send(instance, "approval", "ann")
    assert ({hub.end(it) for it in orders}, hub.status("fraud")) == ({"ann"}, "terminated")
    assert hub.ledger.of("charge") == [f"charge {it}" for it in ["fraud", *orders]]
    assert hub.ledger.of("ship") == [f"ship {it}" for it in orders]


def test_job_says_that_it_takes_no_step_number(hub):
    pay(hub, "order")
    terminate(hub, "order")
    refused = hub.call("job create reset name:paid_order --to 0 --yes")
    assert (refused.returncode != 0, "number" in refused.stderr, hub.json("job list")["items"]) == (True, True, []), refused


def test_only_the_activity_without_a_result_runs_again(hub, reset):
    hub.ledger.slow.add("ship")
    hub.deploy(order)
    hub.start(order, "order")
    until(lambda: "ship" in hub.ledger.attempts)
    terminate(hub, "order")
    for preview in ("instance reset order", "job create reset id:order"):
        text = hub.run(f"{preview} --to-end --dry-run")
        assert [("ship" in it, "charge" in it) for it in text.splitlines() if "REPEATS" in it] == [(True, False)]
    assert reset("order")
    until(lambda: hub.ledger.attempts.count("ship") == 2)
    hub.ledger.slow.clear()
    assert (hub.end("order"), hub.ledger.attempts) == ("shipped", ["charge", "ship", "ship"])


def test_activity_that_waited_for_a_retry_runs_again(hub, reset):
    hub.rule("--activity ship --retry-for 1d")
    hub.ledger.down.add("ship")
    hub.deploy(order)
    hub.start(order, "order")
    hub.await_backoff("order", "ship")
    terminate(hub, "order")
    assert reset("order")
    hub.ledger.down.clear()
    assert (hub.end_after_backoff("order"), hub.ledger.effects) == ("shipped", ["charge", "ship"])


def test_held_instance_waits_for_its_fix_again(hub, reset):
    hub.deploy_bug(order_with_bug)
    hub.start(order_with_bug, "order")
    hub.await_held("order")
    terminate(hub, "order")
    assert reset("order")
    hub.await_held("order")
    hub.deploy_fix(order_with_bug)
    assert (hub.end("order"), hub.ledger.attempts) == ("shipped", ["charge", "ship"])


def test_kept_events_arrive_once_and_in_their_order(hub, reset):
    def collector(ctx, _):
        numbers = []
        while (number := (yield ctx.wait_for_external_event("number"))) is not None:
            numbers.append(number)
            ctx.set_custom_status(numbers)
        return numbers

    hub.deploy(collector)
    hub.start(collector, "numbers")
    hub.send("numbers", "number", 1)
    until(lambda: hub.custom_status("numbers") == [1])
    # This event is still queued at the termination, and the next one comes after it.
    hub.client.suspend_orchestration("numbers")
    hub.send("numbers", "number", 2)
    terminate(hub, "numbers")
    hub.send("numbers", "number", 3)
    assert reset("numbers")
    hub.client.resume_orchestration("numbers")
    hub.send("numbers", "number")
    assert hub.end("numbers") == [1, 2, 3]


def test_overdue_timer_gets_the_time_that_it_had_left(hub, reset):
    hub.deploy(approved_order)
    hub.start(approved_order, "order")
    hub.await_step("order", kind="timer")
    terminate(hub, "order")
    hub.skip("2h")
    assert reset("order")
    hub.settle()
    assert hub.status("order") == "running"
    hub.skip("1h")
    assert hub.end("order") == "expired"


def test_shifted_timer_keeps_the_time_that_it_had_left(hub, reset):
    hub.deploy(approved_order)
    hub.start(approved_order, "order")
    hub.await_step("order", kind="timer")
    terminate(hub, "order")
    hub.skip("2h")
    assert reset("order", "--shift-timers")
    hub.settle()
    assert hub.status("order") == "running"
    hub.skip("1h")
    assert hub.end("order") == "expired"


def test_children_that_were_terminated_with_their_parent_continue(hub, reset):
    def batch(ctx, depth):
        child = batch if depth > 1 else paid_order
        calls = [ctx.call_sub_orchestrator(child, input=depth - 1, instance_id=f"{ctx.instance_id}-{it}") for it in "ab"]
        return (yield when_all(calls))

    orders = ["all-a-a", "all-a-b", "all-b-a", "all-b-b"]
    hub.deploy(batch, paid_order)
    hub.start(batch, "all", 2)
    until(lambda: all(hub.status(it) for it in orders))
    for instance in orders:
        hub.await_step(instance, name="charge", state="completed")
    hub.send("all-a-a", "approval", "ann")
    hub.await_step("all-a", instanceId="all-a-a", state="completed")
    terminate(hub, "all", "all-a", "all-b", *orders[1:])
    assert reset("all")
    until(lambda: all(hub.status(it) == "running" for it in orders[1:]))
    for instance in orders[1:]:
        hub.send(instance, "approval", "bob")
    assert hub.end("all") == [["ann", "bob"], ["bob", "bob"]]
    assert sorted(hub.ledger.attempts) == [f"{step} {it}" for step in ("charge", "ship") for it in orders]


def test_job_continues_a_family_whose_members_it_all_matches(hub):
    hub.limit("--activity pay --pause")
    hub.deploy(payouts, payout)
    hub.start(payouts, "all", ["ann", "bob"])
    until(lambda: len(hub.find("status:running")) == 3)
    terminate(hub, "all", "payout-ann", "payout-bob")
    hub.finish_job("reset status:terminated --to-end")
    hub.limit("--activity pay --resume")
    assert (hub.end("all"), sorted(hub.ledger.attempts)) == ("paid", ["pay ann", "pay bob"])


def test_parent_gets_the_result_of_a_child_that_has_outlived_it(hub, reset):
    hub.ledger.slow.add("pay")
    hub.deploy(payouts, payout)
    hub.start(payouts, "all", ["ann"])
    until(lambda: hub.ledger.attempts)
    terminate(hub, "all")
    hub.ledger.slow.clear()
    until(lambda: hub.status("payout-ann") == "completed")
    assert reset("all")
    assert (hub.end("all"), hub.ledger.attempts) == ("paid", ["pay ann"])


def test_suspended_instance_is_suspended_again(hub, reset):
    pay(hub, "order")
    hub.client.suspend_orchestration("order")
    until(lambda: hub.status("order") == "suspended")
    hub.send("order", "approval", "ann")
    terminate(hub, "order")
    assert reset("order")
    hub.settle()
    assert (hub.status("order"), hub.ledger.attempts) == ("suspended", ["charge order"])
    hub.client.resume_orchestration("order")
    assert (hub.end("order"), hub.ledger.attempts) == ("ann", ["charge order", "ship order"])


def test_instance_waits_for_its_start_time_again(hub, reset):
    hub.deploy(order)
    hub.run("instance start order --id order --at 2h")
    terminate(hub, "order")
    assert reset("order")
    hub.settle()
    assert (hub.status("order"), hub.ledger.attempts) == ("pending", [])
    hub.skip("2h")
    assert (hub.end("order"), hub.ledger.attempts) == ("shipped", ["charge", "ship"])


def test_second_termination_can_be_taken_back_too(hub, reset):
    pay(hub, "order")
    for _ in range(2):
        terminate(hub, "order")
        assert reset("order")
    hub.send("order", "approval", "ann")
    assert (hub.end("order"), hub.ledger.attempts) == ("ann", ["charge order", "ship order"])


@pytest.mark.parametrize("status", ["running", "completed", "failed"])
def test_instance_that_is_not_terminated_is_refused(hub, reset, status):
    pay(hub, "order")
    if status == "failed":
        hub.ledger.down.add("ship")
    if status != "running":
        hub.send("order", "approval", "ann")
    until(lambda: hub.status("order") == status)
    assert_refused(hub, reset, "order", "it is not terminated")


def test_cancelled_instance_is_refused(hub, reset):
    pay(hub, "order")
    hub.run("instance cancel order")
    assert hub.end("order") == "terminated"
    assert_refused(hub, reset, "order", "it was cancelled")


@pytest.mark.parametrize("option", ["--undoes=no", "--undoes"])
def test_instance_whose_handler_has_begun_a_step_is_refused(hub, reset, option):
    hub.run(f"hub rule default --orchestration paid_order --on-failure undo {option}")
    pay(hub, "order")
    terminate(hub, "order")
    handler = hub.handler_of("order")
    until(lambda: hub.status(handler) == "completed")
    assert hub.ledger.effects == ["charge order", "refund"]
    assert_refused(hub, reset, "order", "has begun a step")


def test_child_whose_parent_has_got_its_failure_is_refused(hub, reset):
    def careful_shop(ctx, _):
        try:
            yield ctx.call_sub_orchestrator(paid_order, instance_id="order")
        except TaskFailedError:
            yield ctx.call_activity("refund")
            yield ctx.wait_for_external_event("never")

    hub.deploy(careful_shop, paid_order)
    hub.start(careful_shop, "shop")
    until(lambda: hub.ledger.effects)
    terminate(hub, "order")
    hub.await_step("shop", name="refund", state="completed")
    hub.send("order", "approval", "ann")
    assert_refused(hub, reset, "order", "has got its failure")
