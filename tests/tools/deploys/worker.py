"""A worker with one version of `order`: `worker.py VERSION ENDPOINT`."""

import os
import sys
from datetime import timedelta

from durabletask import task
from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.entities import EntityInstanceId

version, endpoint = sys.argv[1:]


def validate(*_):
    os.write(1, b"run validate\n")


def check(*_):
    os.write(1, b"run check\n")


def down(*_):
    raise ConnectionError


def account(*_):
    pass


def order(ctx, _):
    if version == "empty":
        return
    ctx.signal_entity(EntityInstanceId("account", "a"), "deposit" if version == "swapped" else "withdraw")
    if version == "bad":
        yield ctx.call_activity(check)
    yield ctx.call_activity(check if version == "renamed" else validate)
    if version == "longer":
        yield ctx.call_activity(check)
    yield ctx.wait_for_external_event("go")


def eternal(ctx, mode):
    if mode == "next":
        return (yield ctx.call_activity(check))
    validating = ctx.call_activity(validate)
    if version == "throws":
        if mode == "continues":
            return ctx.continue_as_new("next")
        raise KeyError("currency")
    yield validating
    yield ctx.wait_for_external_event("go")


def parent(ctx, _):
    yield ctx.call_sub_orchestrator("order", instance_id="child")


def impatient(ctx, _):
    """The SDK compares the timeout with the real time, so a replay gives up earlier than the history."""
    pause, timeout = timedelta(milliseconds=100), timedelta(seconds=2)
    policy = task.RetryPolicy(first_retry_interval=pause, max_number_of_attempts=1000, retry_timeout=timeout)
    try:
        yield ctx.call_activity(down, retry_policy=policy)
    except task.TaskFailedError:
        if ctx.instance_id == "rewords":
            raise ValueError("The order could not be paid.") from None
        raise


worker = DurableTaskSchedulerWorker(
    host_address=endpoint, taskhub="default", token_credential=None, secure_channel=False
)
for orchestrator in [order, eternal, parent, impatient]:
    worker.add_orchestrator(orchestrator)
for activity in [check, validate, down]:
    worker.add_activity(activity)
worker.add_entity(account)
worker.start()
os.write(1, b"started\n")
sys.stdin.read()
