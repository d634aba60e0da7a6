"""A client and a worker that `application.rs` controls. Arguments: HOST:PORT and the task hub.

Each input line is a command as a JSON array, and gets the output line {"reply": ...}. The activity `charge` also reports
its beginning and its end. `application.mjs` does the same with the JavaScript SDK.
"""

import json
import logging
import os
import sys
import threading
import time
from datetime import timedelta

from durabletask import task
from durabletask.azuremanaged.client import DurableTaskSchedulerClient
from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.entities import EntityInstanceId
from durabletask.worker import ConcurrencyOptions

released = threading.Event()
released.set()


def report(**event):
    os.write(sys.stdout.fileno(), f"{json.dumps(event)}\n".encode())


def charge(ctx, order):
    report(begin=order["label"], time=time.monotonic_ns())
    released.wait()
    time.sleep(order["ms"] / 1000)
    report(end=order["label"], time=time.monotonic_ns())


def lookup(ctx, _):
    return "found"


def counter(ctx, _):
    ctx.set_state(ctx.get_state(int, 0) + 1)
    return ctx.get_state(int)


def charges(ctx, order):
    """Runs order["count"] charges in parallel. The label of a charge identifies the execution of its orchestration."""
    label = f"{ctx.instance_id} {ctx.current_utc_datetime.isoformat()}"
    inputs = [{"label": f"{label} {number}", "ms": order.get("ms", 0)} for number in range(order["count"])]
    yield task.when_all([ctx.call_activity(charge, input=each) for each in inputs])
    return order


def parent(ctx, order):
    return (yield ctx.call_sub_orchestrator(charges, input=order, instance_id=f"{ctx.instance_id}-child"))


def other(ctx, _):
    return (yield ctx.call_activity(lookup))


def count(ctx, _):
    return (yield ctx.call_entity(EntityInstanceId("counter", "only"), "add"))


def remind(ctx, waits):
    """Waits for each number of hours, with a charge after each wait. Returns the whole hours since its start."""
    began = ctx.current_utc_datetime
    for hours in waits:
        yield ctx.create_timer(timedelta(hours=hours))
        yield ctx.call_activity(charge, input={"label": ctx.instance_id, "ms": 0})
    return (ctx.current_utc_datetime - began) // timedelta(hours=1)


logger = logging.getLogger("durabletask")
logger.setLevel(logging.CRITICAL)
server = dict(host_address=sys.argv[1], taskhub=sys.argv[2], token_credential=None, secure_channel=False, logger=logger)
client = DurableTaskSchedulerClient(**server)
# The JavaScript SDK also runs 100 activities at a time.
options = ConcurrencyOptions(maximum_concurrent_activity_work_items=100, maximum_thread_pool_workers=120)
worker = DurableTaskSchedulerWorker(**server, concurrency_options=options)
for orchestrator in (charges, parent, other, count, remind):
    worker.add_orchestrator(orchestrator)
worker.add_activity(charge)
worker.add_activity(lookup)
worker.add_entity(counter)


def result(instance):
    state = client.wait_for_orchestration_completion(instance, timeout=60)
    state.raise_if_failed()
    return state.get_output()


commands = {
    "work": worker.start,
    "start": lambda name, instance, value, tags:
        client.schedule_new_orchestration(name, instance_id=instance, input=value, tags=tags),
    "result": result,
    "hold": released.clear,
    "release": released.set,
}
try:
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        report(reply=commands[name](*arguments))
except Exception:
    logging.exception("the command has failed")
# The threads of the worker would keep the process alive.
os._exit(0)
