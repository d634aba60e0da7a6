"""`durahub replay` and `reset --to-end` with the subscription of the manual, in each SDK."""

from datetime import date, timedelta

import pytest
from rig import until

BUG_TYPES = {"python": "KeyError", "javascript": "TypeError", "java": "NullPointerException"}

# The first period of each subscription has begun, in each time zone.
FIRST = date.today() - timedelta(days=2)
SECOND = FIRST + timedelta(days=30)


@pytest.fixture(autouse=True)
def settings(hub):
    hub.hold_on()
    hub.keep_generations(3)


def subscribe(hub, customer, plan):
    hub.client.schedule_new_orchestration("subscription", instance_id=customer, input={"plan": plan, "due": str(FIRST)})


def await_account(hub, customer, **wanted):
    until(lambda: wanted.items() <= (hub.custom_status(customer) or {}).items())


def replay(hub, workers, words, version):
    return hub.replay_with(words, lambda endpoint: workers.start(version, endpoint))


def test_replay_runs_the_held_turn(hub, workers, sdk):
    workers.deploy("broken", hub.endpoint)
    subscribe(hub, "ann", "legacy")
    hub.await_held("ann")
    assert f"Held by {BUG_TYPES[sdk]}" in hub.run("instance get ann")
    _, broken = replay(hub, workers, "held:yes", "broken")
    assert BUG_TYPES[sdk] in broken["ann"]
    assert replay(hub, workers, "held:yes", "good") == (1, {})


def test_replay_of_the_previous_generation_accepts_only_code_without_the_bug(hub, workers, sdk):
    workers.deploy("good", hub.endpoint)
    subscribe(hub, "ann", "legacy")
    subscribe(hub, "bob", "basic")
    for customer in ("ann", "bob"):
        await_account(hub, customer, due=str(SECOND))
    # Bob's generation reads one event, and leaves two that arrive during the bill to the next generation.
    hub.send("bob", "change", {"id": "a", "plan": "plus"})
    await_account(hub, "bob", changes=["a"])
    hub.limit("--activity bill --pause")
    hub.skip("30d")
    hub.await_step("bob", name="bill")
    hub.send("bob", "change", {"id": "b", "plan": "pro"})
    hub.send("bob", "change", {"id": "c", "plan": "basic"})
    hub.limit("--activity bill --resume")
    third = str(SECOND + timedelta(days=30))
    await_account(hub, "ann", due=third)
    await_account(hub, "bob", due=third, changes=["a", "b", "c"])

    assert replay(hub, workers, "--previous-generation", "good") == (2, {})
    assert replay(hub, workers, "", "broken") == (2, {})
    fitting, broken = replay(hub, workers, "--previous-generation", "broken")
    assert (fitting, list(broken), BUG_TYPES[sdk] in broken["ann"]) == (1, ["ann"], True)


def test_reset_continues_a_terminated_subscription(hub, workers):
    workers.deploy("good", hub.endpoint)
    subscribe(hub, "asleep", "basic")
    await_account(hub, "asleep", due=str(SECOND))
    hub.send("asleep", "change", {"id": "a", "plan": "plus"})
    await_account(hub, "asleep", changes=["a"])
    hub.limit("--activity bill --pause")
    subscribe(hub, "billing", "basic")
    hub.await_step("billing", name="bill")
    for customer in ("asleep", "billing"):
        hub.client.terminate_orchestration(customer)
        assert hub.end(customer) == "terminated"
        hub.send(customer, "change", {"id": "b", "plan": "pro"})
    hub.limit("--activity bill --resume")

    assert hub.finish_job("reset status:terminated --to-end")["changed"] == 2
    await_account(hub, "asleep", changes=["a", "b"])
    await_account(hub, "billing", changes=["b"], due=str(SECOND))
    hub.skip("30d")
    for customer in ("asleep", "billing"):
        await_account(hub, customer, due=str(SECOND + timedelta(days=30)))
        assert workers.bills()[customer] == {FIRST: ["basic"], SECOND: ["pro"]}
