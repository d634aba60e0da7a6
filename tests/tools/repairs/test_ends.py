"""These SDKs report the end of their code at once, even while a step is open. Only so can the server trust an empty answer."""

from itertools import product

import pytest
from programs import leaver, waiter
from rig import until

CHOICES = {
    "open": ["activity", "retried", "child", "timer", "event"],
    "when": ["earlier", "last"],
    "end": ["return", "raise", "continue"],
}


@pytest.mark.parametrize("cause", ["event", "timer"])
@pytest.mark.parametrize("sdk", ["python", "javascript", "go"], indirect=True)
def test_code_ends_at_once_beside_an_open_step(hub, sdk, cause):
    # No open step can end in this test.
    hub.limit("--activity pay --pause")
    hub.deploy(leaver, waiter)
    plans = {"-".join(it): dict(zip(CHOICES, it, strict=True)) for it in product(*CHOICES.values())}
    for instance, plan in plans.items():
        hub.start(leaver, instance, {**plan, "cause": cause})
    until(lambda: all(hub.status(it) == "running" for it in plans))
    if cause == "timer":
        hub.skip("61m")
    for instance, plan in plans.items():
        if cause == "event":
            hub.send(instance, "leave")
        if plan["end"] == "continue":
            until(lambda it=instance: hub.client.get_orchestration_state(it).get_input()["end"] == "return")
        else:
            assert hub.end(instance) == {"return": "left", "raise": "failed"}[plan["end"]], instance


@pytest.mark.parametrize("command", ["repair", "rewind"])
@pytest.mark.parametrize("sdk", ["python", "javascript", "go"], indirect=True)
def test_code_that_throws_right_after_a_call_fails_again_without_a_fix(hub, sdk, command):
    hub.deploy(leaver)
    hub.start(leaver, "order", {"open": "activity", "when": "last", "end": "raise", "cause": "event"})
    hub.send("order", "leave")
    assert hub.end("order") == "failed"
    hub.await_step("order", name="pay", state="completed")
    for _ in range(2):
        hub.run(f"instance {command} order")
        assert (hub.end("order"), hub.ledger.effects) == ("failed", ["pay"])


def test_bad_deploy_that_throws_right_after_a_call_refunds_nothing_after_a_repair(hub):
    bugs = {"after the payment"}

    def order(ctx, _):
        try:
            payment = ctx.call_activity("pay")
            if "after the call" in bugs:
                raise ValueError("bug")
            yield payment
        except ValueError:
            ctx.call_activity("refund")
            raise
        if "after the payment" in bugs:
            raise ValueError("bug")
        return "paid"

    hub.deploy(order)
    hub.start(order, "order")
    assert hub.end("order") == "failed"
    bugs.add("after the call")
    hub.run("instance repair order")
    assert hub.end("order") == "failed"
    bugs.clear()
    hub.run("instance repair order")
    assert (hub.end("order"), hub.ledger.effects) == ("paid", ["pay"])
