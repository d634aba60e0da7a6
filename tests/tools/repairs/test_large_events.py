"""The rules that protect the size of a turn stop nothing that fits."""

from datetime import timedelta

import pytest
from durabletask.task import when_any
from programs import HOUR
from rig import until


def test_loop_that_sleeps_handles_a_backlog_that_exceeds_a_turn(hub):
    def sleepy_inbox(ctx, _):
        number, _ = yield ctx.wait_for_external_event("seller")
        yield ctx.call_activity("pay", input=number)
        yield ctx.create_timer(timedelta(milliseconds=50))
        ctx.continue_as_new(None, save_events=True)

    numbers = range(60)
    hub.start(sleepy_inbox, "inbox")
    for number in numbers:
        hub.send("inbox", "seller", [number, "x" * 100_000])
    hub.deploy(sleepy_inbox)
    for number in numbers:
        until(lambda it=number: len(hub.ledger.effects) > it or hub.status("inbox") == "failed")
    assert hub.ledger.effects == [f"pay {it}" for it in numbers]


def test_repair_does_not_count_the_inputs_of_past_steps(hub):
    def agent(ctx, _):
        for _ in range(7):
            yield ctx.call_activity("ping", input="x" * 500_000)
        yield ctx.call_activity("report")
        return len((yield ctx.wait_for_external_event("document")))

    hub.ledger.down.add("report")
    hub.deploy(agent)
    hub.start(agent, "agent")
    assert hub.end("agent") == "failed"
    hub.send("agent", "document", "x" * 300_000)
    hub.ledger.down.clear()
    hub.run("instance repair agent")
    assert (hub.end("agent"), hub.ledger.effects) == (300_000, ["report"])


@pytest.mark.parametrize(("count", "size"), [(4, 1_000_000), (40, 100_000)])
def test_events_that_all_fit_do_not_wait_for_a_deadline(hub, count, size):
    def collection(ctx, _):
        deadline = ctx.create_timer(HOUR)
        for _ in range(count):
            if (yield when_any([ctx.wait_for_external_event("part"), deadline])) is deadline:
                return "expired"
        return "complete"

    hub.deploy(collection)
    hub.start(collection, "collection")
    hub.await_step("collection", kind="timer")
    for _ in range(count):
        hub.send("collection", "part", "x" * size)
    assert hub.end("collection") == "complete"
