"""A deploy does no harm with default settings (R3.62, R4.27, R4.31, R5.22)."""

import os
from datetime import timedelta

import grpc
import pytest
from default_rig import DefaultHub
from durabletask import task
from durabletask.entities import EntityInstanceId
from rig import LIMIT, until


def waiting_order(is_changed):
    def order(ctx, _):
        if is_changed:
            yield ctx.call_activity("screen")
        yield ctx.call_activity("charge")
        yield ctx.wait_for_external_event("approval")
        yield ctx.call_activity("ship")

    return order


def test_parent_with_retries_charges_once_after_a_bad_deploy(hub):
    def basket(ctx, _):
        policy = task.RetryPolicy(first_retry_interval=timedelta(milliseconds=10), max_number_of_attempts=2)
        yield ctx.call_sub_orchestrator("order", instance_id="order", retry_policy=policy)

    is_changed = []
    code = [basket, waiting_order(is_changed)], ["screen", "charge", "ship"]
    hub.add_worker(*code)
    hub.start(basket, "basket")
    until(lambda: hub.ledger.effects)
    hub.await_step("order", name="charge", state="completed")
    is_changed.append(True)
    hub.send("order", "approval")
    until(lambda: hub.held() or "screen" in hub.ledger.effects)
    is_changed.clear()
    hub.add_worker(*code)
    assert (hub.held() in ([], ["order"]), hub.ledger.of("screen")) == (True, [])
    assert (hub.end("basket"), hub.ledger.effects) == (None, ["charge", "ship"])


def test_code_that_has_lost_steps_pays_once(hub):
    is_changed = []

    def order(ctx, _):
        if not is_changed:
            yield ctx.call_activity("validate")
        ctx.call_activity("mail")
        ctx.call_activity("pay")
        if not is_changed:
            yield ctx.wait_for_external_event("done")

    hub.add_worker([order], ["validate", "mail", "pay"])
    hub.start(order, "order")
    for name in ("mail", "pay"):
        hub.await_step("order", name=name, state="completed")
    is_changed.append(True)
    hub.send("order", "done")
    until(lambda: hub.held() or hub.status("order") != "running")
    assert (hub.held(), hub.ledger.of("pay")) == (["order"], ["pay"])


def test_task_hub_that_has_chosen_fail_keeps_it(hub):
    is_changed = []
    hub.run("hub set default --on-nondeterminism fail")
    hub.add_worker([waiting_order(is_changed)], ["screen", "charge"])
    hub.start(waiting_order([]), "order")
    hub.await_step("order", name="charge", state="completed")
    is_changed.append(True)
    hub.send("order", "approval")
    assert hub.end("order") == "failed"


def test_wait_of_a_test_kit_fails_at_once_without_hold_on(cleanup, tmp_path):
    hub, is_changed = DefaultHub(cleanup, tmp_path, "--ephemeral", "--fail-waits-on-hold"), []
    hub.add_worker([waiting_order(is_changed)], ["screen", "charge"])
    hub.start(waiting_order([]), "order")
    hub.await_step("order", name="charge", state="completed")
    is_changed.append(True)
    hub.send("order", "approval")
    with pytest.raises(grpc.RpcError, match="instance order is held"):
        hub.client.wait_for_orchestration_completion("order", timeout=LIMIT)


def policy(ctx, _):
    yield ctx.call_activity("insure", input=ctx.instance_id)


def counter(ctx, _):
    ctx.set_state(ctx.get_state(int, 0) + 1)
    return ctx.get_state(int)


def insured_order(ctx, _):
    yield ctx.call_activity("charge", input=ctx.instance_id)
    yield ctx.call_sub_orchestrator(policy)
    return (yield ctx.call_entity(EntityInstanceId("counter", ctx.instance_id), "add"))


def test_old_workers_leave_new_names_to_the_new_one(hub):
    for _ in range(3):
        hub.add_worker([insured_order], ["charge"])
    hub.add_worker([insured_order, policy], ["charge", "insure"], [counter])
    until(lambda: hub.workers() == 4)
    orders = [f"order-{it}" for it in range(20)]
    for it in orders:
        hub.start(insured_order, it)
        assert hub.end(it) == 1
    assert (len(hub.ledger.of("charge")), len(hub.ledger.of("insure"))) == (20, 20)
    # Each old worker refuses each of the three names at most once.
    assert 0 < hub.metric("durahub_work_items_returned_total") <= 9


def test_name_that_all_workers_refuse_fails_until_a_worker_has_it(hub):
    for _ in range(3):
        hub.add_worker([policy])
    until(lambda: hub.workers() == 3)
    for it in ("first", "second"):
        hub.start(policy, it)
        assert hub.end(it) == "failed"
        assert "was not registered" in hub.run(f"instance get {it}")
    hub.add_worker([], ["insure"])
    until(lambda: hub.workers() == 4)
    hub.start(policy, "third")
    assert (hub.end("third"), hub.ledger.effects) == (None, ["insure third"])


def test_call_in_the_wrong_case_leaves_the_right_name_to_all_workers(hub):
    def order(ctx, name):
        yield ctx.call_activity(name)

    hub.add_worker([order], ["charge"])
    hub.start(order, "typo", "Charge")
    assert hub.end("typo") == "failed"
    # This worker does not know the name, and can fail it only if the first one counts as having refused it.
    hub.add_worker([order])
    until(lambda: hub.workers() == 2)
    for it in range(10):
        hub.start(order, f"order-{it}", "charge")
        assert hub.end(f"order-{it}") is None


def test_new_name_waits_for_its_worker_after_a_restart_of_the_server(stored_hub, tmp_path):
    hub = stored_hub
    hub.start(policy, "order")
    hub.stop()
    hub.serve(f"--data-dir={tmp_path / 'data'}")
    hub.add_worker([policy])
    until(lambda: hub.metric("durahub_work_items_returned_total") or hub.status("order") == "failed")
    hub.add_worker([], ["insure"])
    assert (hub.end("order"), hub.ledger.effects) == (None, ["insure order"])


def test_own_error_that_sounds_like_a_refusal_runs_once(hub):
    class CustomerNotRegistered(Exception):
        pass

    def insure(*_):
        hub.ledger.effects.append("insure")
        raise CustomerNotRegistered

    for _ in range(2):
        hub.add_worker([policy], [insure])
    until(lambda: hub.workers() == 2)
    hub.start(policy, "order")
    assert (hub.end("order"), hub.ledger.effects) == ("failed", ["insure"])


@pytest.mark.parametrize("remedy", ["hub resend default --activity ins*", "instance step order insure resend", "new worker"])
def test_activity_that_comes_back_three_times_waits_for_a_remedy(hub, remedy):
    is_fixed = []

    def insure(*_):
        hub.ledger.effects.append("mail")
        if not is_fixed:
            # The SDK cannot encode this error, and gives the activity back.
            raise ValueError("cannot archive " + os.fsdecode(b"caf\xe9.pdf"))

    def given_back():
        return hub.metric('durahub_harmful_items{hub="default",name="insure",reason="given_back"}')

    hub.add_worker([policy], [insure])
    hub.start(policy, "order")
    until(lambda: hub.skip("1m") and (given_back() or len(hub.ledger.effects) > 3))
    hub.skip("1h")
    until(lambda: "all workers have given an activity back" in hub.log() or len(hub.ledger.effects) > 3)
    assert (len(hub.ledger.effects), hub.status("order")) == (3, "running")
    assert "has given it back 3 times" in hub.run("instance get order")

    is_fixed.append(True)
    if remedy == "new worker":
        hub.add_worker([], [insure])
    else:
        hub.run(remedy)
    assert (hub.end("order"), len(hub.ledger.effects)) == (None, 4)
    until(lambda: not given_back())


def test_first_run_of_an_activity_is_overdue_after_ten_minutes(hub):
    hub.ledger.slow.add("insure")
    hub.add_worker([policy], ["insure"])
    hub.start(policy, "order")
    until(lambda: hub.ledger.attempts)
    hub.skip("9m")
    assert hub.metric("durahub_overdue_activities") == 0
    hub.skip("2m")
    assert hub.metric("durahub_overdue_activities") == 1
    until(lambda: "an activity is overdue" in hub.log())
    hub.ledger.slow.clear()
    assert (hub.end("order"), hub.ledger.attempts) == (None, ["insure order"])
    assert hub.log().count("an activity is overdue") == 1
