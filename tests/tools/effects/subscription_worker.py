"""Interprets the programs of subscription_programs.py with the Python SDK: `subscription_worker.py DIRECTORY [ENDPOINT HUB]…`."""

import json
import logging
import os
import sys
import time
import uuid
from datetime import timedelta
from pathlib import Path

from durabletask import task
from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.entities import EntityInstanceId
from subscription_programs import NAMES

directory = Path(sys.argv[1])
failed_keys, reached_bugs = set(), set()
RETRIES = task.RetryPolicy(first_retry_interval=timedelta(milliseconds=200), max_number_of_attempts=3)


def world_of(case):
    return json.loads((directory / f"{case}.json").read_text())


def record(case, line):
    with open(directory / f"{case}.log", "a") as log:
        log.write(line + "\n")


def bugs_of_deploy(case):
    """Returns a function that throws if the deployed code has a bug at a place. One turn sees one deploy."""
    bugs = world_of(case)["bugs"]

    def reach(place):
        if place in bugs:
            # A line for each try would hide a stall.
            if (case, place) not in reached_bugs:
                reached_bugs.add((case, place))
                record(case, f"> bug_{place.split('-')[0]} {place}")
            raise KeyError(place)

    return reach


def activity(_, request):
    """Returns a receipt that no other attempt has."""
    case, key = request["case"], request["key"]
    time.sleep(request.get("seconds", 0))
    if request.get("isFlaky") and key not in failed_keys:
        failed_keys.add(key)
        record(case, f"failed {key}")
        raise ConnectionError("the service is down")
    receipt = uuid.uuid4().hex[:8]
    record(case, f"done {key} {receipt}")
    return [key, receipt]


def compensate(_, request):
    record(request["case"], f"compensated {request['instance']} {request['by']}")


def account(ctx, request):
    """The state has each operation exactly once, even if a node is killed. A line in the log would not."""
    ctx.set_state([*ctx.get_state(list, []), request["key"]])


def run_plan(ctx, data, reach):
    """Runs the plan of this generation. Returns the input of the next one, with the receipts that the code has got."""
    case, receipts = data["case"], dict(data["receipts"])
    entity, server_retries = EntityInstanceId("account", case), world_of(case)["serverRetries"]

    def key_of(step):
        return f"{ctx.instance_id}.{data['generation']}.{step['name']}"

    def begin(step):
        request = {**step, "case": case, "key": key_of(step)}
        match step["kind"]:
            case "activity":
                return ctx.call_activity(step["name"], input=request, retry_policy=None if server_retries else RETRIES)
            case "mail":
                ctx.call_activity(step["name"], input=request)
            case "signal":
                ctx.signal_entity(entity, step["name"], request)
            case "call":
                return ctx.call_entity(entity, step["name"], request)
            case "child":
                request = {**request, "generation": 0, "receipts": {}}
                return ctx.call_sub_orchestrator("subscription_part", instance_id=key_of(step), input=request)
            case "timer":
                return ctx.create_timer(timedelta(seconds=step["seconds"]))
            case "lock":
                return ctx.lock_entities([entity])

    def finish(step, pending):
        if step["kind"] == "activity":
            receipts.update([(yield pending)])
        elif step["kind"] == "lock":
            with (yield pending):
                yield from run_stages(step["stages"])
        elif step["kind"] == "child":
            try:
                receipts.update((yield pending))
            except task.TaskFailedError:
                reach("compensation")
                yield ctx.call_activity(compensate, input={"case": case, "instance": key_of(step), "by": "parent"})
        elif pending:
            yield pending

    def run_stages(stages):
        for steps in stages:
            begun = []
            for step in steps:
                begun.append((step, begin(step)))
                reach(f"begun-{step['name']}")
            for step, pending in begun:
                yield from finish(step, pending)
                reach(f"after-{step['name']}")

    yield from run_stages(data["plans"][data["generation"] % len(data["plans"])])
    reach("end")
    return {**data, "generation": data["generation"] + 1, "receipts": receipts}


def subscription(ctx, data):
    reach = bugs_of_deploy(data["case"])
    reach("start")
    event = yield ctx.wait_for_external_event("usage")
    # An event with wrong data lacks this field.
    number = event["number"]
    reach("event")
    if number is None:
        return data
    data = yield from run_plan(ctx, data, reach)
    ctx.continue_as_new({**data, "events": [*data["events"], number]}, save_events=True)


def subscription_part(ctx, data):
    data = yield from run_plan(ctx, data, bugs_of_deploy(data["case"]))
    if data["generation"] < len(data["plans"]):
        ctx.continue_as_new(data)
    return data["receipts"]


def close_account(ctx, end):
    """The handler. It begins no step if its instance has not begun one."""
    case = end["input"]["case"]
    bugs_of_deploy(case)("handler")
    if end["steps"]:
        yield ctx.call_activity(compensate, input={"case": case, "instance": end["instanceId"], "by": "handler"})


def courier(ctx, request):
    """Unlike the REST API, an orchestration can send an event to a terminated instance."""
    ctx.send_event(request["to"], "usage", data=request["event"])


logging.disable(logging.CRITICAL)
for endpoint, hub in zip(sys.argv[2::2], sys.argv[3::2], strict=True):
    worker = DurableTaskSchedulerWorker(host_address=endpoint, taskhub=hub, token_credential=None, secure_channel=False)
    for function in [subscription, subscription_part, close_account, courier]:
        worker.add_orchestrator(function)
    for number in range(NAMES):

        def named(ctx, request):
            return activity(ctx, request)

        named.__name__ = f"s{number}"
        worker.add_activity(named)
    worker.add_activity(compensate)
    worker.add_entity(account)
    worker.start()
print("started with keys", flush=True)
sys.stdin.read()
os._exit(0)
