"""Only the listed types are held. A deliberate error or a failed step ends the instance, with all actions of its last turn."""

from datetime import datetime

import pytest
from durabletask.task import TaskFailedError
from programs import meet_bug
from rig import until


class MissingRate(Exception):
    pass


def exchange(ctx, _):
    yield ctx.call_activity("report")
    raise MissingRate("CHF")


def saga(ctx, ending):
    try:
        yield ctx.call_activity("charge")
    except TaskFailedError as error:
        meet_bug()
        yield ctx.call_activity("release")
        if ending == "wrap":
            raise RuntimeError("the order has failed") from error
        raise


@pytest.fixture
def declined_card(hub):
    """The activity `charge` throws an error whose type is listed."""
    hub.hold_on("bugs,ConnectionError")
    hub.ledger.down.add("charge")


def error_of(hub, instance):
    assert hub.end(instance) == "failed"
    return hub.client.get_orchestration_state(instance).failure_details.error_type.rsplit(".", 1)[-1]


def test_order_that_came_too_early_is_not_paid_later(hub):
    def sale(ctx, opening):
        if ctx.current_utc_datetime < datetime.fromisoformat(opening):
            raise ValueError("the sale has not begun")
        yield ctx.call_activity("pay")

    hub.hold_on()
    hub.deploy(sale)
    hub.start(sale, "early", f"{datetime.now().year + 2}-01-01")
    assert error_of(hub, "early") == "ValueError"
    hub.skip("1100d")
    hub.settle()
    assert hub.ledger.attempts == []


def test_deliberate_error_keeps_its_last_turn_and_reaches_the_parent(hub):
    def sold_out(ctx, _):
        yield ctx.call_activity("charge")
        ctx.call_activity("refund")
        ctx.set_custom_status("refunded")
        raise RuntimeError("sold out")

    def careful_shop(ctx, _):
        try:
            yield ctx.call_sub_orchestrator(sold_out, instance_id="order")
        except TaskFailedError:
            return "fallback"

    hub.hold_on()
    hub.deploy(sold_out, careful_shop)
    hub.start(careful_shop, "shop")
    assert (hub.end("shop"), hub.status("order"), hub.custom_status("order")) == ("fallback", "failed", "refunded")
    until(lambda: hub.ledger.effects == ["charge", "refund"])


@pytest.mark.usefixtures("declined_card")
@pytest.mark.parametrize(("ending", "error"), [("rethrow", "TaskFailedError"), ("wrap", "RuntimeError")])
def test_listed_error_of_an_activity_fails_the_saga(hub, ending, error):
    hub.deploy(saga)
    hub.start(saga, "order", ending)
    assert (error_of(hub, "order"), hub.ledger.effects) == (error, ["release"])


@pytest.mark.usefixtures("declined_card")
def test_bug_in_a_compensation_waits_and_then_compensates_once(hub):
    hub.deploy_bug(saga)
    hub.start(saga, "order", "rethrow")
    hub.await_held("order")
    hub.deploy_fix(saga)
    assert (error_of(hub, "order"), hub.ledger.attempts) == ("TaskFailedError", ["charge", "release"])


@pytest.mark.parametrize("entries", ["bugs", "off"])
def test_own_type_is_held_only_while_it_is_listed(hub, entries):
    hub.hold_on("bugs,missingrate")
    hub.deploy(exchange)
    hub.start(exchange, "order")
    hub.await_held("order")
    hub.hold_on(entries)
    hub.deploy(exchange)
    assert (error_of(hub, "order"), hub.held(), hub.ledger.attempts) == ("MissingRate", [], ["report"])
