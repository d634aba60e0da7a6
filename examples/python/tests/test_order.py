import threading
from unittest.mock import Mock

import pytest

from orders.activities import CardDeclined
from orders.order import Purchase, order
from orders.undo import undo_order

BOOK = Purchase("book", 30, "visa")
LAPTOP = Purchase("laptop", 1200, "visa")

pytestmark = pytest.mark.durahub(apply="hub.toml", skip_time="while_waiting")


@pytest.fixture
def mocks(durahub):
    activities = {name: Mock(return_value=None) for name in ("charge", "refund", "ship")}
    durahub.worker(orchestrators=[order, undo_order], activities=activities)
    return activities


def test_an_order_without_approval_is_refunded(durahub, mocks):
    client = durahub.client()
    order_id = client.schedule_new_orchestration(order, input=LAPTOP)

    state = client.wait_for_orchestration_completion(order_id, timeout=30)

    assert state.get_output() == "refunded"
    mocks["refund"].assert_called_once()
    mocks["ship"].assert_not_called()


def test_an_approval_after_two_days_is_in_time(durahub, mocks):
    client = durahub.client()
    order_id = client.schedule_new_orchestration(order, input=LAPTOP)
    client.wait_for_orchestration_start(order_id, timeout=30)

    durahub.advance("2d")
    client.raise_orchestration_event(order_id, "approval", data=True)

    state = client.wait_for_orchestration_completion(order_id, timeout=30)
    assert state.get_output() == "shipped"


def test_a_cancelled_order_is_refunded(durahub, mocks):
    charged = threading.Event()
    mocks["charge"].side_effect = lambda ctx, payment: charged.set()
    client = durahub.client()
    order_id = client.schedule_new_orchestration(order, input=LAPTOP)
    assert charged.wait(30)

    durahub.run("instance", "cancel", order_id)

    state = client.wait_for_orchestration_completion(order_id, timeout=30)
    assert state.runtime_status.name == "TERMINATED"
    mocks["refund"].assert_called_once()


def test_an_order_outlasts_an_outage(durahub, mocks):
    mocks["charge"].side_effect = [ConnectionError("the bank is down")] * 15 + [None]
    client = durahub.client()
    order_id = client.schedule_new_orchestration(order, input=BOOK)

    state = client.wait_for_orchestration_completion(order_id, timeout=30)

    assert state.get_output() == "shipped"


def test_a_declined_card_is_not_retried(durahub, mocks):
    mocks["charge"].side_effect = CardDeclined("the card has expired")
    client = durahub.client()
    order_id = client.schedule_new_orchestration(order, input=BOOK)

    state = client.wait_for_orchestration_completion(order_id, timeout=30)

    assert state.runtime_status.name == "FAILED"
    mocks["charge"].assert_called_once()


def test_a_charge_that_hangs_is_retried(durahub, mocks):
    retried = threading.Event()

    def hang_once(ctx, payment):
        if mocks["charge"].call_count > 1:
            retried.set()
        retried.wait(30)

    mocks["charge"].side_effect = hang_once
    durahub.run("hub", "rule", durahub.task_hub, "--activity", "charge", "--timeout", "1s")

    durahub.client().schedule_new_orchestration(order, input=LAPTOP)

    assert retried.wait(30)


def test_a_schedule_orders_milk(durahub, mocks):
    shipped = threading.Event()
    mocks["ship"].side_effect = lambda ctx, parcel: shipped.set()
    milk = '{"item": "milk", "amount": 2, "card": "visa"}'
    durahub.run("schedule", "create", "milk", "--cron", "0 6 * * *", "--start", "order", "--input", milk)

    durahub.advance("1d")

    assert shipped.wait(30)
