"""Interprets the programs of programs.py with the Python SDK: `worker.py FOLDER [ENDPOINT HUB]…`."""

import json
import logging
import os
import sys
import time
from collections import Counter
from datetime import timedelta

from durabletask import task
from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.entities import EntityInstanceId
from programs import NAMES

folder = sys.argv[1]
runs = Counter()


def world_of(case):
    with open(os.path.join(folder, f"{case}.json")) as file:
        return json.load(file)


def record(case, line):
    with open(os.path.join(folder, f"{case}.log"), "a") as log:
        log.write(line + "\n")


def activity(_, call):
    case, name = call["case"], call["name"]
    runs[case, name] += 1
    run = runs[case, name]

    def record_attempt(word):
        record(case, f"{word} {name} {call['key']} {time.time()}")

    record_attempt("begin")
    time.sleep(call["time"] / 1000)
    record(case, f"end {name}")
    while run == 1 and name in world_of(case)["hanging"]:
        time.sleep(0.1)
    world = world_of(case)
    if name in world["broken"] or (run == 1 and name in world["flaky"]):
        record_attempt("failed")
        raise RuntimeError(f"<{name}> is down")
    if call.get("quote"):
        record(case, f"quote {name} {call['quote']}")
    record_attempt("done")
    return run


def account(_, call):
    time.sleep(call["time"] / 1000)
    record(call["case"], f"done {call['name']}")


def orchestrator(ctx, data):
    if "cause" in data:
        return (yield ctx.create_timer(timedelta(milliseconds=50)))
    case, result = data["case"], None
    if case is None:
        return (yield ctx.wait_for_external_event("never"))
    world = world_of(case)
    time.sleep(0.15 * world["isSlow"])
    entity = EntityInstanceId("account", case)

    def begin(call, **more):
        if call["kind"] == "entity":
            return ctx.call_entity(entity, call["name"], {**call, "case": case})
        pause = timedelta(milliseconds=call["pause"])
        policy = task.RetryPolicy(first_retry_interval=pause, max_number_of_attempts=call["attempts"])
        # Each replay computes another key, but the history keeps that of the turn which has scheduled the call.
        more["key"] = f"{ctx.instance_id}@{time.time()}"
        options = {"input": {**call, "case": case, **more}, "retry_policy": policy if call["attempts"] > 1 else None}
        if call["kind"] == "child":
            return ctx.call_sub_orchestrator(call["name"], instance_id=call["id"], **options)
        return ctx.call_activity(call["name"], **options)

    for index, statement in enumerate(data["statements"]):
        kind, calls, pause = statement["kind"], statement["calls"], timedelta(milliseconds=statement.get("time", 0))
        if index == world["insertsAt"]:
            yield begin({"kind": "activity", "name": "wrong", "attempts": 1, "pause": 1, "time": 0})

        def begun(step, index=index):
            """New code can throw between the beginning of a step and the wait for it."""
            if index == world["throwsAt"]:
                raise KeyError("currency")
            return step

        if kind == "all":
            result = (yield begun(task.when_all([begin(call) for call in calls])))[0]
        elif kind in ("fallback", "compensate"):
            try:
                yield begun(begin(calls[0]))
            except task.TaskFailedError:
                yield begin(calls[1])
                if kind == "compensate":
                    raise
        elif kind == "reword":
            has_failed = False
            try:
                yield begun(begin(calls[0]))
            except task.TaskFailedError:
                has_failed = True
            if has_failed:
                raise ValueError("The order could not be paid.")
        elif kind == "deadline":
            yield begun(task.when_any([ctx.create_timer(pause), begin(calls[0])]))
        elif kind == "race":
            yield begun(task.when_any([begin(call) for call in calls]))
        elif kind == "timer":
            yield begun(ctx.create_timer(pause))
        elif kind == "event":
            yield ctx.wait_for_external_event(f"go-{calls[0]['name']}")
            yield begun(begin(calls[0]))
        elif kind == "quote":
            returned = yield begun(begin(calls[0], tells=ctx.instance_id))
            sent = yield ctx.wait_for_external_event(f"from-{calls[0]['name']}")
            yield begin(calls[1], quote=f"{sent} {returned}")
        elif kind == "signal":
            begun(ctx.signal_entity(entity, calls[0].get("operation", calls[0]["name"]), {**calls[0], "case": case}))
        elif kind == "lock":
            with (yield begun(ctx.lock_entities([entity, EntityInstanceId("account", f"{case}-other")]))):
                for call in calls:
                    yield begin(call)
        elif kind == "continue":
            return ctx.continue_as_new({**data, "statements": data["statements"][index + 1 :]})
    if data.get("tells"):
        ctx.send_event(data["tells"], f"from-{data['name']}", data=result)
    return result


def named(function, name):
    def copy(ctx, value):
        return function(ctx, value)

    copy.__name__ = name
    return copy


logging.disable(logging.CRITICAL)
steps = [f"s{number}" for number in range(NAMES)]
for endpoint, hub in zip(sys.argv[2::2], sys.argv[3::2], strict=True):
    worker = DurableTaskSchedulerWorker(host_address=endpoint, taskhub=hub, token_credential=None, secure_channel=False)
    for name in ["root", "undo", *steps]:
        worker.add_orchestrator(named(orchestrator, name))
    for name in ["wrong", *steps]:
        worker.add_activity(named(activity, name))
    worker.add_entity(account)
    worker.start()
print("started with keys", flush=True)
sys.stdin.read()
os._exit(0)
