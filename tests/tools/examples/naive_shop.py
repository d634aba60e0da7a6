"""A shop that the random test must reject.

Each order is one orchestration, and a cancellation terminates it. The webhook raises an event with `start`, takes the
id of the report as its key, and treats 409 as final.
"""

from collections.abc import Generator
from typing import Any

import requests
from durabletask.task import OrchestrationContext, Task
from flask.typing import ResponseReturnValue

from examples.common import hub
from examples.common.web import create_app, serve, text_field
from examples.shop.services import ship

app = create_app(__name__)


def order(ctx: OrchestrationContext, _: None) -> Generator[Task[Any], Any, Any]:
    payment = yield ctx.wait_for_external_event("paid")
    yield ctx.call_activity(ship, input=payment)


def is_accepted(method: str, path: str, body: dict[str, Any], key: str | None = None) -> bool:
    try:
        hub.send(method, f"/orchestrations/{path}", body, key)
    except requests.HTTPError as error:
        if error.response is not None and error.response.status_code in (404, 409):
            return False
        raise
    return True


@app.put("/orders/<order_id>")
def place_order(order_id: str) -> ResponseReturnValue:
    return {"placed": is_accepted("PUT", order_id, {"name": "order"})}


@app.delete("/orders/<order_id>")
def cancel_order(order_id: str) -> ResponseReturnValue:
    return {"status": "cancelled" if is_accepted("POST", f"{order_id}/terminate", {}) else "shipped"}


@app.post("/webhook")
def receive_report() -> ResponseReturnValue:
    payment = {"id": text_field("payment"), "order": text_field("order")}
    event = {"input": payment, "start": {"name": "order"}}
    return {"delivered": is_accepted("POST", f"{payment['order']}/events/paid", event, key=text_field("id"))}


worker = hub.create_worker()
worker.add_orchestrator(order)
worker.add_activity(ship)
serve(app, worker, default_port=8000)
