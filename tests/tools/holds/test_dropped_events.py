"""An event with wrong data holds its instance until an operator drops it."""

import pytest
from rig import until


def till(ctx, _):
    while (payment := (yield ctx.wait_for_external_event("payment"))) is not None:
        yield ctx.call_activity("pay", input=payment["seller"])
    return "closed"


@pytest.fixture(autouse=True)
def held_till(hub):
    """The till has paid ann, and is held by a payment without a seller."""
    hub.hold_on()
    hub.deploy(till)
    hub.start(till, "till")
    # A history shows that an event was answered only if the event has had a turn of its own.
    until(lambda: hub.status("till") == "running")
    hub.send("till", "payment", {"seller": "ann"})
    hub.await_step("till", name="pay", state="completed")
    hub.send("till", "payment", {})
    hub.await_held("till")


def queued_events(hub):
    return [it["number"] for it in hub.steps("till", kind="eventReceived", state="queued")]


def close(hub):
    hub.send("till", "payment")
    assert (hub.end("till"), hub.held()) == ("closed", [])
    return hub.ledger.attempts


def test_drop_by_number_keeps_the_later_events(hub):
    hub.send("till", "payment", {"seller": "bob"})
    hub.send("till", "payment", {"seller": "eve"})
    hub.run(f"instance step till {queued_events(hub)[0]} drop")
    assert close(hub) == ["pay ann", "pay bob", "pay eve"]


def test_drop_by_name_ignores_the_event_that_a_turn_has_read(hub):
    hub.run("instance step till payment drop")
    # No event is left that could start a turn.
    assert (queued_events(hub), hub.held()) == ([], [])
    assert close(hub) == ["pay ann"]


def test_name_of_two_queued_events_is_refused(hub):
    hub.send("till", "payment", {"seller": "bob"})
    numbers = queued_events(hub)
    refused = hub.call("instance step till payment drop")
    assert (refused.returncode != 0, "number" in refused.stderr) == (True, True), refused
    assert (len(numbers), queued_events(hub), hub.held()) == (2, numbers, ["till"])


def test_instance_is_held_again_if_another_event_was_dropped(hub):
    hub.send("till", "payment", {"seller": "bob"})
    hub.run(f"instance step till {queued_events(hub)[1]} drop")
    hub.await_held("till")
    hub.run("instance step till payment drop")
    assert close(hub) == ["pay ann"]


def test_each_wrong_event_needs_its_own_drop(hub):
    hub.send("till", "payment", {})
    hub.send("till", "payment", {"seller": "bob"})
    for count in (3, 2):
        hub.await_held("till")
        numbers = queued_events(hub)
        assert len(numbers) == count
        hub.run(f"instance step till {numbers[0]} drop")
    until(lambda: "pay bob" in hub.ledger.effects)
    assert close(hub) == ["pay ann", "pay bob"]


def test_only_an_event_without_an_answer_can_be_dropped(hub):
    numbers = queued_events(hub)
    stored_event, activity = (it["number"] for it in hub.steps("till")[:2])
    refused = hub.call(f"instance step till {stored_event} drop")
    assert (refused.returncode != 0, "--drop-event" in refused.stderr) == (True, True), refused
    for step in (activity, 99, "pay", "unknown"):
        refused = hub.call(f"instance step till {step} drop")
        assert (refused.returncode != 0, "queued" in refused.stderr) == (True, True), refused
    assert (queued_events(hub), hub.held()) == (numbers, ["till"])
