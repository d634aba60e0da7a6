"""The payouts of `run.py`: `worker.py ENDPOINT`. The handler is the code of docs/cancel.md, read from that page."""

import os
import re
import sys
import time
from pathlib import Path

from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.task import when_all, when_any


def has_signal(name):
    return (Path(os.environ["SIGNALS"]) / name).exists()


def book(*words):
    os.write(1, f"ledger {' '.join(words)}\n".encode())


def statement(_, seller):
    if has_signal(f"bad-data-{seller}"):
        raise ValueError("the statement has no currency")
    return has_signal(f"large-{seller}")


def reserve(_, transfer):
    book("reserve", transfer["key"], transfer["seller"])


def release(_, key):
    book("release", key)


def charge(_, transfer):
    book("charge", transfer["key"], transfer["seller"])
    if has_signal(f"no-answer-{transfer['seller']}"):
        raise TimeoutError("the bank does not answer")
    return transfer["key"]


class Payments:
    def refund(self, charge, idempotency_key):
        if has_signal("no-refunds"):
            raise ConnectionError("the bank is down")
        while has_signal(f"slow-{charge}"):
            time.sleep(0.05)
        book("refund", charge)


def payout(ctx, seller):
    is_large = yield ctx.call_activity(statement, input=seller)
    yield ctx.call_activity(reserve, input={"key": ctx.new_uuid(), "seller": seller})
    if is_large:
        yield ctx.wait_for_external_event("approval")
    return (yield ctx.call_activity(charge, input={"key": ctx.new_uuid(), "seller": seller}))


def start_payouts(ctx, sellers):
    return [ctx.call_sub_orchestrator(payout, input=it, instance_id=f"payout-{it}") for it in sellers]


def run(ctx, sellers):
    return (yield when_all(start_payouts(ctx, sellers)))


def hasty_run(ctx, sellers):
    """Fails with its first failed child, like `Promise.all`. The `when_all` of this SDK waits for all children."""
    payouts = start_payouts(ctx, sellers)
    unfinished = list(payouts)
    while unfinished:
        ended = yield when_any(unfinished)
        ended.get_result()
        unfinished.remove(ended)
    return [it.get_result() for it in payouts]


page = (Path(__file__).parent / "../../../../docs/cancel.md").read_text()
manual = {"payments": Payments()}
exec(re.search(r"^## Write a handler\n.*?^```python\n(.*?)^```", page, re.M | re.S)[1], manual)

worker = DurableTaskSchedulerWorker(host_address=sys.argv[1], taskhub="default", token_credential=None, secure_channel=False)
for orchestrator in (run, hasty_run, payout, manual["undo_order"]):
    worker.add_orchestrator(orchestrator)
for activity in (statement, reserve, release, charge, manual["refund"]):
    worker.add_activity(activity)
worker.start()
os.write(1, b"started\n")
sys.stdin.read()
# A normal exit would wait for a slow refund.
os._exit(0)
