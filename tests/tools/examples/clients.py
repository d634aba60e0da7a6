"""The requests of the customers and of the payment service."""

import json
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from random import Random
from typing import Any

from .plan import Order, Report
from .processes import WAIT_SECONDS, until


def send(shop: str, method: str, path: str, body: str = "", hangs_up: bool = False) -> Any:
    """Returns the answer of the shop, or None if the client must repeat its request."""
    with closing(HTTPConnection(shop, timeout=WAIT_SECONDS)) as connection:
        try:
            connection.request(method, path, body, {"Content-Type": "application/json"})
            if hangs_up:
                return None
            response = connection.getresponse()
            text = response.read()
        except (ConnectionError, HTTPException):
            return None
    assert response.status in (200, 503), f"{method} {path}: {response.status} {text!r}"
    return json.loads(text) if response.status == 200 else None


def act_as_customer(shop: str, order: Order, now: int) -> None:
    path = f"/orders/{order.id}"
    if order.place_round == now:
        until(f"{order.id} is placed", lambda: send(shop, "PUT", path, '{"item": "a book"}'))
    if order.cancel_round == now:
        answer = until(f"the cancellation of {order.id} gets an answer", lambda: send(shop, "DELETE", path))
        order.is_cancelled = answer["status"] == "cancelled"
        order.is_cancelling = answer["status"] in ("cancelling", "paid")


def send_report(shop: str, report: Report, now: int) -> bool:
    """Returns whether the report is acknowledged."""
    random = Random(f"{report.id} {now}")
    fields = [("id", report.id), ("payment", report.payment), ("order", report.order)]
    random.shuffle(fields)
    body = json.dumps(dict(fields), indent=random.choice([None, 0, 2]), separators=(",", random.choice([":", " : "])))
    if report.answers_to_lose > 0:
        report.answers_to_lose -= 1
        send(shop, "POST", "/webhook", body, hangs_up=random.random() < 0.5)
    elif send(shop, "POST", "/webhook", body):
        report.is_acknowledged = True
    return report.is_acknowledged
