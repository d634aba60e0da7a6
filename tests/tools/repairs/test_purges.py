"""Only a purge by id loses an unfinished compensation."""

import pytest
from durabletask.task import when_any
from programs import order, payout, undo_in_child
from rig import until


def failing_shop(ctx, _):
    yield when_any([ctx.call_sub_orchestrator(order, instance_id="order"), ctx.wait_for_external_event("close")])
    raise RuntimeError("closed")


@pytest.fixture
def family(hub):
    """A failed parent, its child, the child's failed handler, and the handler's child. `other` has failed too."""
    hub.ledger.down.add("pay")
    hub.deploy(payout)
    hub.start(payout, "other")
    handler = hub.leave_uncompensated(failing_shop, undo_in_child)
    hub.send("shop", "close")
    assert (hub.end("shop"), hub.end("other")) == ("failed", "failed")
    return sorted(["shop", "order", handler, "refund-order"])


def expect_only_the_other_is_gone(hub, family):
    assert hub.find() == family
    hub.ledger.down.clear()
    hub.run("instance repair order", None)
    assert (hub.find("due:yes"), hub.ledger.effects) == ([], ["charge", "refund"])


@pytest.mark.parametrize("options", ["--status failed", "--status failed --recursive", "--all"])
def test_purge_by_filter_skips_the_family(hub, family, options):
    text = hub.run(f"instance purge {options}")
    expect_only_the_other_is_gone(hub, family)
    assert "unfinished compensations keep 4" in text
    hub.run("instance purge --all")
    assert hub.find() == []


@pytest.mark.parametrize("options", ["", "--recursive"])
def test_purge_job_and_its_dry_run_skip_the_family(hub, family, options):
    preview = hub.run(f"job create purge status:failed {options} --dry-run")
    hub.run(f"job create purge status:failed {options} --yes")
    expect_only_the_other_is_gone(hub, family)
    assert "would purge 1 instance" in preview


def test_retention_keeps_the_family_until_the_refund(hub, family):
    hub.expire("failed")
    assert hub.find() == family
    assert all("Retention keeps" in hub.run(f"instance get {it}") for it in family)
    hub.ledger.down.clear()
    hub.run("instance repair order --no-wait")
    until(lambda: hub.find() == [])
    assert hub.ledger.effects == ["charge", "refund"]


def test_purge_by_id_deletes_the_family(hub, family):
    for instance in ["refund-order", hub.handler_of("order"), "order", "shop"]:
        hub.run(f"instance purge {instance}")
    assert hub.find() == ["other"]
