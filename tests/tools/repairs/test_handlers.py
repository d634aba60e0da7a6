"""The repair and the waiver of a compensation make no second refund."""

import pytest
from durabletask.task import TaskFailedError, when_all
from programs import order, undo, undo_in_child
from rig import REFUSED, until


def refund_item(ctx, item):
    yield ctx.call_activity("refund", input=item)


def fail_order(hub, handler, *others):
    hub.ledger.down.add("ship")
    hub.compensate(order, handler)
    hub.deploy(order, handler, *others)
    hub.start(order, "order")


def test_handler_continues_at_its_failed_child(hub):
    def refund_items(ctx, _):
        yield when_all([ctx.call_sub_orchestrator(refund_item, input=it, instance_id=f"refund-{it}") for it in range(5)])

    hub.ledger.down.add("refund 2")
    fail_order(hub, refund_items, refund_item)
    assert hub.end("order") == "failed"
    hub.ledger.down.clear()
    hub.run("instance repair order")
    assert (hub.find("due:yes"), hub.ledger.of("refund")) == ([], [f"refund {it}" for it in range(5)])


def test_handler_that_cannot_continue_does_not_repeat_a_completed_child(hub):
    def refund_one_by_one(ctx, _):
        failures = 0
        for item in range(3):
            try:
                yield ctx.call_sub_orchestrator(refund_item, input=item, instance_id=f"refund-{item}")
            except TaskFailedError:
                failures += 1
        if failures:
            raise RuntimeError("some items are left")

    hub.ledger.down.add("refund 0")
    fail_order(hub, refund_one_by_one, refund_item)
    assert hub.end("order") == "failed"
    hub.ledger.down.clear()
    text = hub.run("instance repair order", None)
    hub.settle()
    assert hub.ledger.of("refund") == ["refund 1", "refund 2"]
    assert "would repeat a completed child" in text


@pytest.mark.parametrize("command", ["waive", "purge"])
def test_waiver_is_refused_while_a_child_of_the_handler_can_refund(hub, command):
    hub.rule("--activity refund --retry-for 1d")
    hub.ledger.down.add("refund")
    fail_order(hub, undo_in_child, undo)
    until(lambda: "refund" in hub.ledger.attempts)
    handler = hub.handler_of("order")
    hub.run(f"instance terminate {handler}")
    assert (hub.end(handler), hub.end("order")) == ("terminated", "failed")
    assert "--recursive" in hub.run(f"instance {command} {handler}", REFUSED)

    hub.run(f"instance terminate {handler} --recursive")
    assert hub.end("refund-order") == "terminated"
    hub.run(f"instance {command} {handler}")
    hub.ledger.down.clear()
    hub.settle()
    assert (hub.find("due:yes"), hub.ledger.effects) == ([], ["charge"])
