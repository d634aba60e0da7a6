"""The side effects of the shop: requests to its warehouse and to its payment service."""

import os
import time
from dataclasses import asdict, dataclass

import requests
from durabletask.task import ActivityContext

SERVICES_URL = os.environ.get("SERVICES_URL")


@dataclass
class Payment:
    id: str
    order: str


def pick(_: ActivityContext, payment: Payment) -> None:
    perform("pick", payment)


def pack(_: ActivityContext, payment: Payment) -> None:
    perform("pack", payment)


def ship(_: ActivityContext, payment: Payment) -> None:
    perform("ship", payment)


def restock(_: ActivityContext, payment: Payment) -> None:
    perform("restock", payment)


def refund(_: ActivityContext, payment: Payment) -> None:
    perform("refund", payment)


def perform(action: str, payment: Payment) -> None:
    if not SERVICES_URL:
        print(f"{action}: {payment}", flush=True)
        time.sleep(1)
        return
    # An activity can run again after a crash. The service ignores a second request with the same key.
    headers = {"Idempotency-Key": f"{action}-{payment.id}"}
    response = requests.post(f"{SERVICES_URL}/{action}", json=asdict(payment), headers=headers, timeout=120)
    response.raise_for_status()
