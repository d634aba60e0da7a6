"""Runs the subscription of the manual: `subscription_worker.py VERSION START SPEED`. `subscriptions.py` explains the arguments."""

import functools
import logging
import sys
from datetime import datetime, timedelta

from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from orders.connection import connection
from orders.subscription import bill, subscription

VERSION, START, SPEED = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
EPOCH = datetime(1970, 1, 1)
PRICES = {"basic": 10, "plus": 20, "pro": 30} | ({} if VERSION == "broken" else {"legacy": 7})


class Context:
    def __init__(self, real):
        self._real = real

    def __getattr__(self, name):
        return getattr(self._real, name)

    def create_timer(self, due):
        return self._real.create_timer(EPOCH + timedelta(seconds=START) + (due - EPOCH) / SPEED)

    def call_activity(self, name, input):
        assert PRICES[input.plan] > 0
        return self._real.call_activity(name, input=input)


@functools.wraps(subscription)
def priced_subscription(ctx, account):
    return (yield from subscription(Context(ctx), account))


logging.disable(logging.INFO)
with DurableTaskSchedulerWorker(**connection()) as worker:
    worker.add_orchestrator(priced_subscription)
    worker.add_activity(bill)
    worker.start()
    sys.stdin.read()
