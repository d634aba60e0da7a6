"""The preview names what runs again, and the advice for a person repeats no effect."""

import pytest
from durabletask.task import TaskFailedError, when_all, when_any
from programs import HOUR, order, payout, start_payout
from rig import REFUSED, until


def test_preview_warns_of_a_payment_that_has_timed_out(hub):
    hub.rule("--activity pay --timeout 1s")
    hub.ledger.slow.add("pay")
    hub.deploy(payout)
    hub.start(payout, "payout")
    assert hub.end("payout") == "failed"
    assert "REPEATS: pay (step 0)" in hub.run("instance repair payout --dry-run")


def test_preview_names_a_failed_step_that_runs_again(hub):
    hub.ledger.down.add("ship")
    hub.deploy(order)
    hub.start(order, "order")
    assert hub.end("order") == "failed"
    preview = hub.run("instance repair order --dry-run")
    assert "ship (step 1)" in preview
    assert "charge" not in preview


def test_repair_says_that_no_step_runs_again(hub):
    def picky(ctx, _):
        if (yield ctx.call_activity("report")) is None:
            raise ValueError("the report is empty")

    hub.deploy(picky)
    hub.start(picky, "report")
    assert hub.end("report") == "failed"
    assert "no step of report runs again" in hub.run("instance repair report")
    assert (hub.end("report"), hub.ledger.attempts) == ("failed", ["report"])


def test_failed_child_is_listed_although_a_later_one_has_the_same_input(hub):
    def daily_payout(ctx, _):
        yield ctx.call_activity("pay", input=ctx.instance_id)

    def one_by_one(ctx, _):
        failed = []
        for seller in ["ann", "bob"]:
            try:
                yield ctx.call_sub_orchestrator(daily_payout, input="monday", instance_id=seller)
            except TaskFailedError:
                failed.append(seller)
        raise RuntimeError(f"not paid: {failed}")

    hub.ledger.down.add("pay ann")
    hub.deploy(one_by_one, daily_payout)
    hub.start(one_by_one, "all")
    assert hub.end("all") == "failed"
    assert "ann" in hub.reasons("all")
    assert "rewind this child" in hub.run("instance repair ann", REFUSED)


def in_a_window(ctx, sellers):
    children = [start_payout(ctx, it) for it in sellers[:2]]
    yield when_any(children[:1])
    yield when_all(children + [start_payout(ctx, it) for it in sellers[2:]])


def with_a_report(ctx, sellers):
    try:
        yield when_all([start_payout(ctx, it) for it in sellers])
    except TaskFailedError:
        yield ctx.call_activity("report")
        raise


def with_reminders(ctx, sellers):
    everything = when_all([start_payout(ctx, it) for it in sellers])
    while (yield when_any([everything, ctx.create_timer(HOUR)])) is not everything:
        pass
    everything.get_result()


@pytest.mark.parametrize(("program", "later_step"), [(in_a_window, "payout"), (with_a_report, "report"), (with_reminders, "timer")])
def test_advice_for_a_failed_child_pays_no_sibling_again(hub, program, later_step):
    hub.ledger.down.add("pay bob")
    hub.ledger.slow.add("pay ann")
    hub.deploy(program, payout)
    hub.start(program, "all", ["ann", "bob", "eve"])
    hub.await_step("all", state="failed")
    if program is with_reminders:
        hub.skip("61m")
        until(lambda: len(hub.steps("all", kind="timer")) == 2)
    hub.ledger.slow.clear()
    assert hub.end("all") == "failed"
    hub.ledger.down.clear()
    advice = hub.run("instance repair all", REFUSED).lower()
    assert (later_step in advice, "rewind this child" in advice, "reset" in advice) == (True, True, False)
    hub.run("instance rewind payout-bob")
    hub.end("payout-bob")
    assert hub.ledger.of("pay") == ["pay ann", "pay bob", "pay eve"]


def refuse(ctx, _):
    raise RuntimeError("the item may have shipped")


def notify(ctx, _):
    yield ctx.call_activity("report")


@pytest.mark.parametrize(("handler", "flag"), [(refuse, "--undoes"), (notify, "--undoes=no")])
def test_advice_names_the_rewind_after_a_handler_that_has_compensated_nothing(hub, handler, flag):
    hub.run(f"hub rule default --orchestration order --on-failure {handler.__name__} {flag}")
    hub.ledger.down.add("ship")
    hub.deploy(order, handler)
    hub.start(order, "order")
    assert hub.end("order") == "failed"
    hub.end(hub.handler_of("order"))
    hub.ledger.down.clear()
    assert "rewind the instance" in hub.run("instance repair order", None)
    hub.run("instance rewind order")
    assert (hub.end("order"), hub.ledger.of("charge")) == ("shipped", ["charge"])
