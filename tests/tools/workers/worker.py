"""A worker that stops when its standard input closes: `worker.py ENDPOINT [TOKEN_FILE]`."""

import os
import sys
import time
from datetime import timedelta
from pathlib import Path

from azure.core.credentials import AccessToken
from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.entities import EntityInstanceId
from durabletask.task import RetryPolicy, TaskFailedError
from durabletask.worker import ConcurrencyOptions


class Credential:
    def get_token(self, *_, **__):
        return AccessToken(Path(sys.argv[2]).read_text(), int(time.time()) + 7)


def charge(_, step):
    os.write(1, f"run {step['name']}\n".encode())
    time.sleep(step["seconds"])
    if step.get("kills"):
        os._exit(137)


def order(ctx, plan):
    for step in range(plan["steps"]):
        yield ctx.call_activity(charge, input={**plan, "name": f"{ctx.instance_id}/{step}"})
    return "paid"


def may_end(what):
    return (Path(os.environ["SIGNALS"]) / what).exists()


def step(_, name):
    os.write(1, f"run {name}\n".encode())
    time.sleep(0.2)
    return may_end("load")


def export(_, __):
    os.write(1, b"run export\n")
    while not may_end("export"):
        time.sleep(0.05)


def load(ctx, _):
    number = 0
    while not (yield ctx.call_activity(step, input=f"{ctx.instance_id}/{number}")):
        number += 1


def report(ctx, _):
    yield ctx.call_activity(export)


def retried(ctx, _):
    policy = RetryPolicy(first_retry_interval=timedelta(milliseconds=10), max_number_of_attempts=2)
    try:
        yield ctx.call_activity(export, retry_policy=policy)
    except TaskFailedError as error:
        return error.details.message


def handle(_, number):
    return number


def inbox(ctx, handled):
    event = yield ctx.wait_for_external_event("hook")
    handled = [*handled, (yield ctx.call_activity(handle, input=event["number"]))]
    if event["isLast"]:
        return handled
    return ctx.continue_as_new(handled, save_events=True)


def agent(_, question):
    return question


def ask(ctx, key):
    entity = EntityInstanceId("agent", key)
    with (yield ctx.lock_entities([entity])):
        return (yield ctx.call_entity(entity, "run", 7))


def act(_, what):
    os.write(1, f"run {what}\n".encode())
    while Path(os.environ["SIGNALS"], what).exists():
        time.sleep(0.05)
    if what.startswith("ship"):
        raise ConnectionError(what)


def part(ctx, what):
    yield ctx.call_activity(act, input=what)
    yield ctx.wait_for_external_event("never")


def saga(ctx, point):
    def run(verb, in_child=False):
        what = f"{verb} {point}"
        return ctx.call_sub_orchestrator(part, input=what) if in_child else ctx.call_activity(act, input=what)

    yield run("reserve")
    yield run("charge", point == "child")
    if point == "event":
        yield ctx.wait_for_external_event("never")
    if point == "timer":
        yield ctx.create_timer(timedelta(days=1))
    try:
        yield run("ship")
    except TaskFailedError:
        yield run("refund", point == "refunding-child")
        yield run("release")


def undo(ctx, end):
    done = [it["input"] for step in end["steps"] for it in step.get("steps", [step]) if it["status"] == "completed"]
    for verb, opposite in (("charge", "refund"), ("reserve", "release")):
        if f"{verb} {end['input']}" in done and f"{opposite} {end['input']}" not in done:
            yield ctx.call_activity(act, input=f"{opposite} {end['input']}")


class CardDeclined(Exception):
    pass


def pay(_, seller):
    if Path(os.environ["SIGNALS"], "outage").exists():
        raise ConnectionError("the bank is down")
    if seller == "declined":
        raise CardDeclined("insufficient funds")
    if seller == "wrapped":
        raise RuntimeError("cannot pay") from CardDeclined("insufficient funds")
    os.write(1, f"paid {seller}\n".encode())
    return "paid"


def payout(ctx, seller):
    try:
        return (yield ctx.call_activity("pay", input=seller))
    except TaskFailedError:
        return "refused"


limits = ConcurrencyOptions(maximum_concurrent_activity_work_items=100, maximum_thread_pool_workers=110)
worker = DurableTaskSchedulerWorker(
    host_address=sys.argv[1],
    taskhub="default",
    token_credential=Credential() if sys.argv[2:] else None,
    secure_channel=False,
    concurrency_options=None if "DEFAULT_LIMITS" in os.environ else limits,
)
worker.add_orchestrator(order)
worker.add_activity(charge)
worker.add_orchestrator(load)
worker.add_orchestrator(report)
worker.add_orchestrator(retried)
worker.add_activity(step)
worker.add_activity(export)
worker.add_orchestrator(inbox)
worker.add_activity(handle)
worker.add_orchestrator(ask)
worker.add_entity(agent)
worker.add_activity(act)
for orchestrator in (part, saga, undo, payout):
    worker.add_orchestrator(orchestrator)
if "OLD_DEPLOY" not in os.environ:
    worker.add_activity(pay)
worker.start()
os.write(1, b"started\n")
sys.stdin.read()
worker.stop()
