"""These programs always complete after one repair, and no effect happens twice."""

import pytest
from programs import approved_order, bug, fan_out, inbox, order, order_with_bug, order_with_policy, payout, payouts
from rig import until

pytestmark = pytest.mark.usefixtures("sdk")

SELLERS = ["ann", "bob", "eve", "joe"]


@pytest.mark.parametrize("program", [order, order_with_policy])
def test_sequence_continues_at_its_failed_step(hub, program):
    hub.ledger.down.add("ship")
    hub.deploy(program)
    hub.start(program, "order")
    assert hub.end("order") == "failed"
    hub.ledger.down.clear()
    hub.run("instance repair order")
    assert (hub.end("order"), hub.ledger.effects) == ("shipped", ["charge", "ship"])


@pytest.mark.parametrize("program", [fan_out, payouts])
def test_fan_out_repeats_only_its_failed_activities_or_children(hub, program):
    hub.ledger.down |= {"pay bob", "pay joe"}
    hub.deploy(program, payout)
    hub.start(program, "all", SELLERS)
    assert hub.end("all") == "failed"
    hub.ledger.down.clear()
    hub.run("instance repair all")
    assert (hub.end("all"), hub.ledger.of("pay")) == ("paid", [f"pay {it}" for it in SELLERS])


@pytest.mark.parametrize("delay", ["1m", "2h"])
def test_approved_order_is_paid_before_and_after_its_cancelled_timer(hub, delay):
    hub.ledger.down.add("pay")
    hub.deploy(approved_order)
    hub.start(approved_order, "order")
    hub.await_step("order", kind="timer")
    hub.send("order", "approval")
    assert hub.end("order") == "failed"
    hub.skip(delay)
    hub.ledger.down.clear()
    hub.run("instance repair order")
    assert (hub.end("order"), hub.ledger.effects) == ("paid", ["pay"])


def test_fixed_bug_continues(hub):
    bug().touch()
    hub.deploy(order_with_bug)
    hub.start(order_with_bug, "order")
    assert hub.end("order") == "failed"
    bug().unlink()
    hub.run("instance repair order")
    assert (hub.end("order"), hub.ledger.effects) == ("shipped", ["charge", "ship"])


def test_endless_loop_goes_on_with_the_events_that_came_after_its_failure(hub):
    hub.ledger.down.add("pay bob")
    hub.deploy(inbox)
    hub.start(inbox, "inbox")
    for seller in SELLERS[:2]:
        hub.send("inbox", "seller", seller)
    assert hub.end("inbox") == "failed"
    hub.send("inbox", "seller", "eve")
    hub.ledger.down.clear()
    hub.run("instance repair inbox")
    hub.send("inbox", "seller", "joe")
    until(lambda: "pay joe" in hub.ledger.effects)
    assert hub.ledger.effects == [f"pay {it}" for it in SELLERS]
