"""A worker with one version of `order`, and an orchestrator that follows a plan: `worker.py VERSION ENDPOINT`."""

import os
import sys
from collections import Counter
from datetime import timedelta

from durabletask import task
from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker

version, endpoint = sys.argv[1:]
executions = Counter()


def step(_, call):
    executions[call["key"]] += 1
    if executions[call["key"]] <= call["failures"]:
        raise RuntimeError(f"<{call['key']}> is down")
    os.write(1, f"run {call['key']}\n".encode())


def order(ctx, _):
    if version == "empty":
        return
    if version == "bad":
        yield ctx.call_activity("check", input={"key": "check", "failures": 0})
    yield ctx.call_activity("validate", input={"key": "validate", "failures": 0})
    if version == "longer":
        yield ctx.call_activity("check", input={"key": "check", "failures": 0})
    yield ctx.wait_for_external_event("go")


def parent(ctx, _):
    yield ctx.call_sub_orchestrator("order", instance_id="child")


def begin(ctx, call):
    policy = task.RetryPolicy(
        first_retry_interval=timedelta(milliseconds=call["pause"]), max_number_of_attempts=call["attempts"]
    )
    start = ctx.call_sub_orchestrator if call["isChild"] else ctx.call_activity
    return start(call["name"], input=call, retry_policy=policy)


def child(ctx, call):
    yield ctx.call_activity(call["name"], input=call)


def plan(ctx, statements):
    for kind, calls in statements:
        if kind == "all":
            yield task.when_all([begin(ctx, call) for call in calls])
        elif kind == "timer":
            yield ctx.create_timer(timedelta(milliseconds=20))
        elif kind == "event":
            yield ctx.wait_for_external_event("go")
        else:
            try:
                yield begin(ctx, calls[0])
            except task.TaskFailedError:
                yield begin(ctx, calls[1])
                if kind == "compensate":
                    raise


def named(function, name):
    def generator(ctx, value):
        return (yield from function(ctx, value))

    copy = generator if function is child else lambda ctx, value: function(ctx, value)
    copy.__name__ = name
    return copy


worker = DurableTaskSchedulerWorker(
    host_address=endpoint, taskhub="default", token_credential=None, secure_channel=False
)
steps = [f"step{number}" for number in range(20)]
for orchestrator in [order, parent, plan, *(named(child, name) for name in steps)]:
    worker.add_orchestrator(orchestrator)
for name in ["check", "validate", *steps]:
    worker.add_activity(named(step, name))
worker.start()
os.write(1, b"started\n")
sys.stdin.read()
