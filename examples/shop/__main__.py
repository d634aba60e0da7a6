"""The web handlers of the shop. They keep no state, and each request is safe to repeat."""

import requests
from flask.typing import ResponseReturnValue

from ..common import hub
from ..common.web import checked_id, create_app, serve, text_field, watch
from .services import pack, pick, refund, restock, ship
from .workflow import Order, handle_payment, undo_payment

app = create_app(__name__)


@app.put("/orders/<order>")
def place_order(order: str) -> ResponseReturnValue:
    return {"status": hub.call(f"@order@{checked_id(order)}", "place", text_field("item"))}


@app.delete("/orders/<order>")
def cancel_order(order: str) -> ResponseReturnValue:
    entity = f"@order@{checked_id(order)}"
    status = hub.call(entity, "cancel")
    if status == "paid" and (payment := hub.call(entity, "accepted_payment")):
        cancel = {"reason": "The customer has cancelled.", "graceMilliseconds": 120_000}
        try:
            hub.send("POST", f"/orchestrations/payment-{payment}/cancel", cancel)
        except requests.HTTPError as error:
            if hub.reason(error.response) != "INSTANCE_ENDED":
                raise
            undo_ended_payment(payment, order)
        status = "cancelling"
    return {"status": status}


def undo_ended_payment(payment: str, order: str) -> None:
    steps = hub.read(f"/orchestrations/payment-{payment}/steps?limit=1000")["items"]
    activities = [{"name": it["name"], "status": it["state"]} for it in steps if it["kind"] == "activity"]
    end = {"input": {"id": payment, "order": order}, "steps": activities}
    hub.send("PUT", f"/orchestrations/undo-{payment}", {"name": "undo_payment", "inputValue": end})


@app.post("/webhook")
def receive_report() -> ResponseReturnValue:
    # A real shop first checks the signature of the report.
    payment = checked_id(text_field("payment"))
    order = checked_id(text_field("order"))
    start = {"name": "handle_payment", "inputValue": {"id": payment, "order": order}}
    hub.send("PUT", f"/orchestrations/payment-{payment}", start, key=payment)
    return {"received": payment}


@app.get("/orders/<order>")
def watch_order(order: str) -> ResponseReturnValue:
    return watch(f"/entities/@order@{checked_id(order)}", "stateValue")


@app.get("/payments/<payment>/progress")
def watch_progress(payment: str) -> ResponseReturnValue:
    return watch(f"/orchestrations/payment-{checked_id(payment)}", "customStatusValue")


worker = hub.create_worker()
worker.add_entity(Order)
worker.add_orchestrator(handle_payment)
worker.add_orchestrator(undo_payment)
for activity in (pick, pack, ship, restock, refund):
    worker.add_activity(activity)
serve(app, worker, default_port=8000)
