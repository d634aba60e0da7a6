"""`durahub replay` also runs the turn that is held, and on request the newest kept generation."""

import pytest
from durabletask.task import when_any
from programs import HOUR
from rig import until

ALL_PRICES, WITHOUT_LEGACY = {"basic": 10, "legacy": 7}, {"basic": 10}


def billing(prices):
    """Each version of the code has its own prices. Only the charge at the end of a month reads them."""

    def monthly(ctx, state):
        ctx.set_custom_status(state["month"])
        yield ctx.create_timer(30 * 24 * HOUR)
        yield ctx.call_activity("charge", input=prices[state["plan"]])
        ctx.continue_as_new({**state, "month": state["month"] + 1}, save_events=True)

    return monthly


def checkout(prices):
    def purchase(ctx, plan):
        yield ctx.call_activity("charge", input=prices[plan])
        yield ctx.wait_for_external_event("never")

    return purchase


def pass_first_month(hub, program):
    hub.deploy(program)
    for plan in ALL_PRICES:
        hub.start(program, plan, {"plan": plan, "month": 1})
        hub.await_step(plan, kind="timer")
    hub.skip("30d")


def await_month(hub, month, *instances):
    until(lambda: all(hub.custom_status(it) == month for it in instances))


def assert_only_legacy_breaks(report):
    fitting, broken = report
    assert (fitting, list(broken)) == (1, ["legacy"])
    assert "KeyError" in broken["legacy"]


def test_held_turn_breaks_until_the_code_is_fixed(hub):
    hub.hold_on()
    pass_first_month(hub, billing(WITHOUT_LEGACY))
    hub.await_held("legacy")
    await_month(hub, 2, "basic")
    assert_only_legacy_breaks(hub.replay("", billing(WITHOUT_LEGACY)))
    assert hub.replay("", billing(ALL_PRICES)) == (2, {})
    # The check has stored nothing.
    hub.settle()
    assert (hub.held(), hub.ledger.attempts) == (["legacy"], ["charge 10"])


def test_suspended_held_instance_does_not_count_as_fitting(hub):
    hub.hold_on()
    pass_first_month(hub, billing(WITHOUT_LEGACY))
    hub.await_held("legacy")
    hub.run("instance suspend legacy")
    assert hub.replay("held:yes", billing(WITHOUT_LEGACY), unchecked=["legacy"]) == (0, {})


@pytest.mark.parametrize(("words", "count"), [("", 2), ("held:yes", 1)])
def test_held_first_turn_breaks_until_the_code_is_fixed(hub, words, count):
    hub.hold_on()
    hub.deploy(checkout(WITHOUT_LEGACY))
    for plan in ALL_PRICES:
        hub.start(checkout(WITHOUT_LEGACY), plan, plan)
    hub.await_held("legacy")
    hub.await_step("basic", name="charge", state="completed")
    fitting, broken = hub.replay(words, checkout(WITHOUT_LEGACY))
    assert (fitting, list(broken), "KeyError" in broken["legacy"]) == (count - 1, ["legacy"], True)
    assert hub.replay(words, checkout(ALL_PRICES)) == (count, {})


def test_fix_that_fails_the_held_turn_on_purpose_fits(hub):
    def purchase(ctx, plan):
        if plan not in WITHOUT_LEGACY:
            raise ValueError("this plan is no longer sold")
        yield ctx.call_activity("charge", input=WITHOUT_LEGACY[plan])

    hub.hold_on()
    hub.deploy(checkout(WITHOUT_LEGACY))
    hub.start(purchase, "legacy", "legacy")
    hub.await_held("legacy")
    assert hub.replay("held:yes", purchase) == (1, {})


def test_previous_generation_finds_a_bug_that_only_last_month_reaches(hub):
    hub.keep_generations(3)
    pass_first_month(hub, billing(ALL_PRICES))
    await_month(hub, 2, *ALL_PRICES)
    assert hub.replay("", billing(WITHOUT_LEGACY)) == (2, {})
    assert_only_legacy_breaks(hub.replay("--previous-generation", billing(WITHOUT_LEGACY)))
    assert hub.replay("--previous-generation", billing(ALL_PRICES)) == (2, {})


def test_previous_generation_finds_a_bug_in_the_last_turn(hub):
    def renewing(successors):
        def monthly(ctx, state):
            ctx.set_custom_status(state["month"])
            yield ctx.create_timer(30 * 24 * HOUR)
            ctx.continue_as_new({"plan": successors[state["plan"]], "month": 2})

        return monthly

    hub.keep_generations(1)
    pass_first_month(hub, renewing({"basic": "basic", "legacy": "basic"}))
    await_month(hub, 2, *ALL_PRICES)
    assert_only_legacy_breaks(hub.replay("--previous-generation", renewing({"basic": "basic"})))


@pytest.mark.parametrize("saves_events", [True, False])
def test_unchanged_code_fits_a_generation_that_left_events_unread(hub, saves_events):
    def inbox(ctx, month):
        ctx.set_custom_status(month)
        if month == 1:
            yield ctx.call_activity("charge")
        yield when_any([ctx.wait_for_external_event("plan"), ctx.create_timer(HOUR)])
        yield ctx.call_activity("report") if month < 3 else ctx.wait_for_external_event("never")
        ctx.continue_as_new(month + 1, save_events=saves_events)

    hub.keep_generations(1)
    hub.ledger.slow.add("charge")
    hub.deploy(inbox)
    hub.start(inbox, "ann", 1)
    for plan in ["basic", "plus", "pro", "team"]:
        hub.send("ann", "plan", plan)
    hub.ledger.slow.clear()
    await_month(hub, 3 if saves_events else 2, "ann")
    assert len(hub.kept_generations("ann")) == 1
    assert hub.replay("--previous-generation", inbox) == (1, {})
