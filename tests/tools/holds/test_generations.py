"""After continue-as-new, an operator can still read the last histories, and health counts a success."""

import re

from programs import HOUR
from rig import until


def monthly(ctx, month):
    ctx.set_custom_status(month)
    yield ctx.create_timer(30 * 24 * HOUR)
    yield ctx.call_activity("charge", input=f"month-{month}")
    ctx.continue_as_new(month + 1, save_events=True)


def renew(hub, months):
    for _ in range(months):
        month = until(lambda: hub.custom_status("ann"))
        hub.skip("30d")
        until(lambda it=month: hub.custom_status("ann") == it + 1)


def subscribe(hub, kept, months):
    hub.keep_generations(kept)
    hub.deploy(monthly)
    hub.start(monthly, "ann", 1)
    renew(hub, months)


def visible_charges(hub):
    histories = [hub.json(f"instance history ann --execution {it}")["events"] for it in hub.kept_generations("ann")]
    return sorted(it["taskScheduled"]["input"].strip('"') for events in histories for it in events if "taskScheduled" in it)


def test_charge_of_last_month_can_be_found(hub):
    subscribe(hub, kept=3, months=1)
    assert visible_charges(hub) == ["month-1"]
    assert "continued as new" in hub.run("instance executions ann")
    (execution,) = hub.kept_generations("ann")
    # The result of the charge has arrived in the last turn.
    steps = hub.json(f"instance steps ann --execution {execution}")["items"]
    assert [it["state"] for it in steps if it["name"] == "charge"] == ["completed"]


def test_only_the_newest_generations_stay(hub):
    subscribe(hub, kept=3, months=5)
    assert visible_charges(hub) == ["month-3", "month-4", "month-5"]


def test_lower_number_takes_effect_at_the_next_renewal(hub):
    subscribe(hub, kept=3, months=3)
    hub.keep_generations(1)
    assert visible_charges(hub) == ["month-1", "month-2", "month-3"]
    renew(hub, 1)
    assert visible_charges(hub) == ["month-4"]
    hub.keep_generations(0)
    renew(hub, 1)
    assert visible_charges(hub) == []


def test_generations_survive_a_reset_but_no_new_start(hub):
    def terminate():
        hub.client.terminate_orchestration("ann")
        assert hub.end("ann") == "terminated"

    subscribe(hub, kept=3, months=2)
    terminate()
    hub.run("instance reset ann --to-end --yes")
    renew(hub, 1)
    assert visible_charges(hub) == ["month-1", "month-2", "month-3"]
    terminate()
    hub.start(monthly, "ann", 1)
    assert visible_charges(hub) == []


def test_health_counts_a_renewal_as_a_success(hub):
    def renewal(ctx, plan):
        if plan == "renewed":
            yield ctx.wait_for_external_event("never")
        if plan == "legacy":
            raise KeyError(plan)
        ctx.continue_as_new("renewed")

    hub.deploy(renewal)
    for number in range(120):
        hub.start(renewal, f"customer-{number}", "legacy" if number < 20 else "basic")
    until(lambda: (hub.health("renewal")["runs"], hub.health("renewal")["failed"]) == (120, 20))
    assert re.search(r"renewal +orchestration +120 +20 +1[67] %", hub.run("hub health"))
