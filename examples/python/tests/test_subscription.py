import threading
from datetime import timedelta
from queue import Queue

import pytest
import requests

from orders.backend import change_plan
from orders.subscription import Account, Change, subscription

pytestmark = pytest.mark.durahub(apply="hub.toml")


def test_changes_that_pile_up_count_once(durahub):
    invoices, bank_answers = Queue(), threading.Event()

    def bill(ctx, invoice):
        invoices.put(invoice)
        bank_answers.wait(30)

    def change(change_id, plan):
        client.raise_orchestration_event("ada", "change", data=Change(change_id, plan))

    durahub.worker(orchestrators=[subscription], activities={"bill": bill})
    client, today = durahub.client(), durahub.now().date()
    client.schedule_new_orchestration(subscription, input=Account("basic", str(today)), instance_id="ada")
    assert invoices.get(timeout=30) == {"key": f"ada/{today}", "plan": "basic"}

    # A suspended instance gets all that has piled up in one turn, as after an outage of the worker or a hold.
    # Here, changes surround the result of the charge.
    client.suspend_orchestration("ada")
    change("1", "team")
    change("2", "basic")
    bank_answers.set()
    durahub.advance("1d")
    change("3", "pro")
    client.resume_orchestration("ada")
    durahub.advance("1d")

    # A change follows the timer.
    client.suspend_orchestration("ada")
    durahub.advance("30d")
    change("4", "pro")
    client.resume_orchestration("ada")
    assert invoices.get(timeout=30) == {"key": f"ada/{today + timedelta(days=30)}", "plan": "pro"}
    durahub.advance("1d")

    # The timer follows a change and the cancellation.
    client.suspend_orchestration("ada")
    change("5", "team")
    change("6", "cancelled")
    durahub.advance("30d")
    client.resume_orchestration("ada")

    state = client.wait_for_orchestration_completion("ada", timeout=30)
    assert state.get_custom_status(Account).changes == ["1", "2", "3", "4", "5", "6"]
    assert invoices.empty()


def test_a_backend_reads_its_own_changes(durahub):
    durahub.worker(orchestrators=[subscription], activities={"bill": lambda ctx, invoice: None})
    account = Account("basic", str(durahub.now().date()))
    durahub.client().schedule_new_orchestration(subscription, input=account, instance_id="ada")
    url = f"{durahub.dashboard}/api/v1/hubs/{durahub.task_hub}/orchestrations/ada"

    with requests.Session() as http:
        for number, plan in enumerate(["pro", "team"] * 10 + ["cancelled"]):
            change = Change(str(number), plan)
            account = change_plan(http, url, change)
            assert account.plan == plan
            assert change_plan(http, url, change).changes == account.changes, "a retry has counted again"
