"""The rule `once` ends only by a person's choice, and a start that it refuses compensates nothing."""

import grpc
import pytest
from durabletask.task import when_all
from programs import payout, payouts, start_payout, undo
from rig import REFUSED, until


def test_handler_does_not_get_a_child_that_never_started(hub):
    def reverse(ctx, end):
        yield when_all([ctx.call_activity("refund", input=it["input"]) for it in end["steps"]])

    hub.rule("--orchestration payout --once yes")
    hub.compensate(payouts, reverse)
    hub.deploy(payouts, payout, reverse)
    hub.start(payouts, "first", ["ann"])
    assert hub.end("first") == "paid"
    hub.start(payouts, "second", ["ann", "bob"])
    assert hub.end("second") == "failed"
    assert hub.ledger.effects == ["pay ann", "pay bob", "refund bob"]


def test_removed_limit_keeps_the_rule(hub):
    hub.rule("--orchestration payout --once yes --concurrent 5")
    hub.rule("--orchestration payout --concurrent default")
    hub.deploy(payouts, payout)
    for parent, end in [("first", "paid"), ("second", "failed")]:
        hub.start(payouts, parent, ["ann"])
        assert hub.end(parent) == end
    assert hub.ledger.effects == ["pay ann"]


def test_no_start_replaces_a_cancelled_instance(hub):
    def confirmed_order(ctx, _):
        yield ctx.call_activity("charge")
        yield ctx.wait_for_external_event("never")

    def parent(ctx, _):
        yield ctx.call_sub_orchestrator(confirmed_order, instance_id="order")

    hub.rule("--orchestration confirmed_order --once yes")
    hub.compensate(confirmed_order, undo, ["cancel"])
    hub.deploy(parent, confirmed_order, undo)
    hub.start(parent, "first")
    until(lambda: hub.ledger.effects)
    hub.run("instance cancel order")
    assert hub.end("first") == "failed"
    hub.start(parent, "second")
    until(lambda: hub.status("second") == "failed" or len(hub.ledger.effects) > 2)
    assert hub.ledger.effects == ["charge", "refund"]
    with pytest.raises(grpc.RpcError):
        hub.start(confirmed_order, "order")


def test_retention_keeps_a_child_while_its_parent_could_start_it_again(hub):
    def parent(ctx, end):
        yield start_payout(ctx, end)
        if end == "fails":
            raise RuntimeError("the report has failed")
        if end == "continues":
            ctx.continue_as_new("waits")
        elif end in ("runs", "waits"):
            yield ctx.wait_for_external_event("never")

    hub.rule("--orchestration payout --once yes")
    hub.deploy(parent, payout)
    for end in ["fails", "runs", "completes", "continues"]:
        hub.start(parent, end, end)
    until(lambda: len(hub.find("name:payout status:completed")) == 5)
    assert (hub.end("fails"), hub.end("completes")) == ("failed", None)
    hub.expire("completed")
    assert hub.find("name:payout") == ["payout-fails", "payout-runs", "payout-waits"]
    assert "rule once" in hub.run("instance get payout-fails")
    assert "rule once" in hub.run("instance restart fails", REFUSED)
