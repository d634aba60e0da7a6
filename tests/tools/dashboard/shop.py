"""A worker with the orchestrations of a small shop. It runs until its standard input closes.

Usage: shop.py ENDPOINT TASK_HUB [--unfiltered] [--other-application] [--schedule] [--extras]
       [--no-activities] [--token TOKEN]
"""

import argparse
import logging
import os
import sys
import time
from datetime import timedelta

from durabletask import entities, task
from durabletask.client import TaskHubGrpcClient
from durabletask.scheduled import ScheduleCreationOptions, ScheduledTaskClient
from durabletask.worker import ConcurrencyOptions, TaskHubGrpcWorker


def activity(name):
    """An activity that sleeps for `input.sleep[name]` seconds, and fails if `input.fail` is its name."""

    def run(_, order):
        time.sleep(order.get("sleep", {}).get(name, 0))
        if order.get("fail") == name:
            raise TimeoutError(order.get("message", "the gateway did not answer"))
        return {"step": name, "reference": 12900000000000017}

    run.__name__ = name
    return run


def OrderFlow(ctx, order):
    order = order or {}
    yield ctx.call_activity("ReserveStock", input=order)
    ctx.set_custom_status("stock is reserved")
    yield task.when_all([ctx.call_activity(name, input=order) for name in ["CheckFraud", "QuoteTax"]])
    yield ctx.call_activity(order.get("payWith", "ChargeCard"), input=order)
    yield ctx.call_sub_orchestrator(ShipFlow, input=order, instance_id=f"{ctx.instance_id}:ship")
    return "delivered"


def ShipFlow(ctx, order):
    yield ctx.call_activity("PrintLabel", input=order)
    return (yield ctx.call_activity("BookCarrier", input=order))


def Approval(ctx, _):
    return (yield ctx.wait_for_external_event("approve"))


def Reminder(ctx, seconds):
    yield ctx.create_timer(timedelta(seconds=seconds))


def Gallery(ctx, count):
    yield task.when_all([ctx.call_activity("Resize", input={}) for _ in range(count)])


def Transfer(ctx, key):
    """Holds the lock of an account until the event `release` arrives."""
    account = entities.EntityInstanceId("account", key)
    with (yield ctx.lock_entities([account])):
        yield ctx.call_entity(account, "add", 5)
        yield ctx.wait_for_external_event("release")


def Parent(ctx, child):
    return (yield ctx.call_sub_orchestrator(child, instance_id=f"{ctx.instance_id}:child"))


def Echo(_, value):
    return value


def Invoice(_, message):
    raise KeyError(message or "sku")


def account(ctx, amount):
    ctx.set_state(ctx.get_state(int, 0) + amount)
    return ctx.get_state(int, 0)


def Newsletter(*_):
    return "sent"


def Abandon(ctx, _):
    """Ends while its child is still running."""
    ctx.call_sub_orchestrator(Approval, instance_id=f"{ctx.instance_id}:child")
    yield ctx.create_timer(timedelta(0))


def Notify(ctx, receiver):
    ctx.signal_entity(entities.EntityInstanceId("account", receiver), "add", 1)
    ctx.send_event(receiver, "approve")
    yield ctx.create_timer(timedelta(0))


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("endpoint")
    parser.add_argument("hub")
    parser.add_argument("--token")
    for flag in ["--unfiltered", "--other-application", "--schedule", "--extras", "--no-activities"]:
        parser.add_argument(flag, action="store_true")
    args = parser.parse_args()
    logging.disable()
    metadata = [("taskhub", args.hub), ("workerid", "mail-1" if args.other_application else "shop-1")]
    metadata += [("authorization", f"Bearer {args.token}")] if args.token else []
    server = dict(host_address=args.endpoint, metadata=metadata)
    worker = TaskHubGrpcWorker(**server, concurrency_options=ConcurrencyOptions(maximum_thread_pool_workers=32))
    if args.other_application:
        worker.add_orchestrator(Newsletter)
    else:
        for orchestrator in [OrderFlow, ShipFlow, Approval, Reminder, Gallery, Transfer, Parent, Echo, Invoice]:
            worker.add_orchestrator(orchestrator)
        for name in ["ReserveStock", "CheckFraud", "QuoteTax", "ChargeCard", "PrintLabel", "BookCarrier", "Resize"]:
            worker.add_activity(activity(f"Unused{name}" if args.no_activities else name))
        worker.add_entity(account)
        worker.configure_scheduled_tasks()
    if args.extras:
        for orchestrator in [Abandon, Notify]:
            worker.add_orchestrator(orchestrator)
    if not args.unfiltered:
        worker.use_work_item_filters()
    worker.start()
    if args.schedule:
        options = ScheduleCreationOptions("nightly", "Echo", timedelta(hours=6), orchestration_input="report")
        ScheduledTaskClient(TaskHubGrpcClient(**server)).create_schedule(options)
    print("ready", flush=True)
    sys.stdin.read()
    # A normal exit would wait for sleeping activities.
    os._exit(0)


main()
