"""The worker for the ledger and the scenes: `ledger_worker.py FOLDER [ENDPOINT HUB]…`. Its handler and its transfer are those of the manual."""

import json
import logging
import os
import random
import re
import sys
import time
from collections import Counter
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

from durabletask import task
from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.entities import EntityInstanceId

folder = Path(sys.argv[1])
checks, visits, lost_answers = Counter(), Counter(), set()
RETRIES = task.RetryPolicy(first_retry_interval=timedelta(milliseconds=10), max_number_of_attempts=3)

manual = {}
for block in re.findall(r"```python\n(.*?)```", (Path(__file__).resolve().parents[3] / "docs/cancel.md").read_text(), re.DOTALL):
    exec(block, manual)
manual["UNDO"]["fee"] = "refund"


def world_of(case):
    return json.loads((folder / f"{case}.json").read_text())


def record(case, line):
    with open(folder / f"{case}.log", "a") as log:
        log.write(line + "\n")


def reach(case, place):
    """Some places get a bug, and its fix one or two turns later. A bug that comes after the first visit throws in a replay."""
    bug = random.Random(f"{case} {place}")
    if bug.random() < world_of(case).get("bugRate", 0):
        visits[case, place] += 1
        first = bug.choice([1, 1, 2, 3])
        if first <= visits[case, place] < first + bug.choice([1, 1, 1, 2]):
            record(case, f"> bug {place}")
            raise KeyError(place)


def service(name, longest_time):
    """The services only write their requests down. ledger.py computes their effects."""

    def activity(_, request):
        case, key = (request if isinstance(request, str) else request["key"]).split(" ", 1)
        time.sleep(random.random() * longest_time)
        if name in world_of(case)["broken"]:
            raise RuntimeError(f"{name} is down")
        record(case, f"{name} {key}")
        # The request has had its effect, but its answer is lost.
        if name in world_of(case)["flaky"] and (name, key) not in lost_answers:
            lost_answers.add((name, key))
            raise ConnectionError(f"{name} has not answered")
        return [key]

    activity.__name__ = name
    return activity


def check(_, step):
    time.sleep(step.get("seconds", 0))
    checks[step["case"], step["name"]] += 1
    if checks[step["case"], step["name"]] <= step["failures"]:
        raise RuntimeError("declined")


def admit(_, case):
    while "admit" in world_of(case)["hanging"]:
        time.sleep(0.05)


def run_steps(ctx, data):
    """Returns the keys of the seats and the charges on which the code relies."""

    def new_key(step):
        return " ".join([data["case"], data["run"], data["venue"], step["name"], ctx.new_uuid()])

    def begin(step):
        kind = step["kind"]
        if kind in ("booking", "payment"):
            return ctx.call_sub_orchestrator(kind, input={**data, **step}, retry_policy=RETRIES if kind == "booking" else None)
        if kind == "timer":
            return ctx.create_timer(timedelta(milliseconds=200))
        return ctx.call_activity(kind, input={**step, "case": data["case"], "key": new_key(step), "text": "x" * step.get("size", 0)})

    ctx.set_custom_status(data["run"])
    keys = []
    for steps in data["stages"]:
        # Unlike `when_all`, this fails while other steps still run.
        pending = [begin(step) for step in steps]
        reach(data["case"], f"begun {steps[0]['name']}")
        while pending:
            first = yield task.when_any(pending)
            reach(data["case"], f"after {steps[0]['name']}")
            pending.remove(first)
            if first.is_failed and "fee" in data:
                ctx.call_activity("fee", input={"key": new_key(data)})
            keys += first.get_result() or []
    return keys


def order(ctx, data):
    run = ctx.new_uuid()[:8]
    yield from run_steps(ctx, {**data, "run": run})
    whole = [*data["whole"], run]
    if len(whole) < data["rounds"]:
        ctx.continue_as_new({**data, "whole": whole})
    return whole


def purchase(ctx, data):
    """A reset keeps the key of the step at which it continues, so the first step has none."""
    run = ctx.new_uuid()[:8]
    yield ctx.call_activity("admit", input=data["case"])
    return {"run": run, "keys": (yield from run_steps(ctx, {**data, "run": run}))}


def undo_order(ctx, end):
    """A bad deploy fails the handler before its first step."""
    if not ctx.is_replaying and "handler" in world_of(end["input"]["case"])["broken"]:
        raise RuntimeError("a bad deploy")

    def call_activity(name, input):
        reach(end["input"]["case"], f"{name} {input.split()[3]}")
        return ctx.call_activity(name, input=input)

    reach(end["input"]["case"], f"handler of {end['name']}")
    yield from manual["undo_order"](SimpleNamespace(call_activity=call_activity), end)


def booking(ctx, data):
    return (yield from run_steps(ctx, data))


def payment(ctx, data):
    return (yield from run_steps(ctx, data))


def inspect(_, step):
    """An inspection fails as long as it is broken. A glitch fails only once."""
    checks[step["case"], step["name"]] += 1
    if step["kind"] in world_of(step["case"])["broken"] and (step["kind"] == "inspect" or checks[step["case"], step["name"]] == 1):
        raise RuntimeError("declined")


def run_part(ctx, part):
    """Runs a part of family_programs.py. Returns the keys of the seats and the charges on which the code relies."""
    case, run = part["case"], ctx.new_uuid()[:8]
    keys, charges = [], []

    def begin(step):
        kind = step["kind"]
        if "stages" in step:
            options = {"instance_id": f"{case}-{step['name']}", "retry_policy": RETRIES if step.get("isRetried") else None}
            return ctx.call_sub_orchestrator(kind, input={**step, "case": case, "parentRun": run}, **options)
        if kind == "timer":
            return ctx.create_timer(timedelta(milliseconds=200))
        if kind == "approval":
            return ctx.wait_for_external_event("approval")
        if kind in ("inspect", "glitch"):
            return ctx.call_activity("inspect", input={**step, "case": case})
        key = " ".join([case, run, "hall", step["name"], ctx.new_uuid()])
        charges.extend([key] * (kind == "charge"))
        return ctx.call_activity(kind, input={"key": key})

    ctx.set_custom_status(run)
    for steps in part["stages"]:
        pending, failed = {begin(step): step for step in steps}, {}
        reach(case, f"begun {steps[0]['name']}")
        while pending and not (failed and part["join"] == "first"):
            first = yield task.when_any(list(pending))
            step = pending.pop(first)
            reach(case, f"after {step['name']}")
            if not first.is_failed:
                keys += first.get_result() or []
            elif not step.get("isOptional"):
                failed[first] = step
        if failed and part.get("compensates"):
            for key in charges:
                yield ctx.call_activity("refund", input=key)
        if failed and part["join"] == "count" and all("stages" in it for it in failed.values()):
            raise RuntimeError(f"{len(failed)} of {len(steps)} failed")
        if failed:
            raise next(iter(failed)).get_exception()
    return keys


def insured(ctx, part):
    return (yield from run_part(ctx, part))


def uninsured(ctx, part):
    return (yield from run_part(ctx, part))


def payout(ctx, case):
    """The new code lacks the first step and the last wait."""
    is_new = world_of(case)["isNew"]
    if not is_new:
        yield ctx.call_activity("reserve", input=f"{case} first")
    ctx.call_activity("charge", input=f"{case} payout")
    if not is_new:
        yield ctx.wait_for_external_event("go")


def inbox(ctx, case):
    """The new code lacks the pause."""
    number = yield ctx.wait_for_external_event("go")
    yield ctx.call_activity("charge", input=f"{case} {number}")
    if number == 0 and not world_of(case)["isNew"]:
        yield ctx.create_timer(timedelta(hours=1))
    ctx.continue_as_new(case, save_events=True)


def wait_while_hanging(case, name):
    record(case, name)
    while name in world_of(case)["hanging"]:
        time.sleep(0.05)


def screen(_, request):
    wait_while_hanging(request["case"], "screen")


def account(ctx, amount):
    if amount < 0:
        wait_while_hanging(ctx.entity_id.key.split("-")[0], "debit")
    ctx.set_state(ctx.get_state(int, 50) + amount)
    return ctx.get_state(int)


def audit(ctx, request):
    accounts = [EntityInstanceId("account", request[it]) for it in ("source", "target")]
    with (yield ctx.lock_entities(accounts)):
        return (yield task.when_all([ctx.call_entity(it, "add", 0) for it in accounts]))


logging.disable(logging.CRITICAL)
services = [service("reserve", 0.05), service("charge", 0.15), service("release", 0.25), service("refund", 0.05), service("fee", 0)]
for endpoint, hub in zip(sys.argv[2::2], sys.argv[3::2], strict=True):
    worker = DurableTaskSchedulerWorker(host_address=endpoint, taskhub=hub, token_credential=None, secure_channel=False)
    for function in [order, purchase, booking, payment, insured, uninsured, payout, inbox, audit, undo_order, manual["transfer"]]:
        worker.add_orchestrator(function)
    for function in [*services, check, inspect, admit, screen]:
        worker.add_activity(function)
    worker.add_entity(account)
    worker.start()
print("started with keys", flush=True)
sys.stdin.read()
os._exit(0)
