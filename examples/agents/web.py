"""The web handlers of the tool loop. They keep no state, and each request is safe to repeat."""

import os

import requests
from flask import request
from flask.typing import ResponseReturnValue

from ..common import hub
from ..common.web import checked_id, create_app, text_field, watch

app = create_app(__name__)


def instance(run: str) -> str:
    return f"/orchestrations/run-{checked_id(run)}"


@app.put("/runs/<run>")
def start(run: str) -> ResponseReturnValue:
    hub.send("PUT", instance(run), {"name": "agent", "inputValue": text_field("question")}, key=run)
    return "", 204


@app.get("/runs/<run>/status")
def watch_status(run: str) -> ResponseReturnValue:
    return watch(instance(run), "status")


@app.get("/runs/<run>/progress")
def watch_progress(run: str) -> ResponseReturnValue:
    return watch(instance(run), "customStatusValue")


@app.put("/runs/<run>/approvals/<key>")
def decide(run: str, key: str) -> ResponseReturnValue:
    decision = {"inputValue": request.get_json() == {"approved": True}}
    hub.send("POST", f"{instance(run)}/events/{checked_id(key)}", decision)
    return "", 204


@app.delete("/runs/<run>")
def stop(run: str) -> ResponseReturnValue:
    try:
        hub.send("POST", f"{instance(run)}/cancel", {"graceMilliseconds": 0})
    except requests.HTTPError as error:
        if hub.reason(error.response) != "INSTANCE_ENDED":
            raise
    return "", 204


if __name__ == "__main__":
    app.run("127.0.0.1", int(os.environ.get("PORT", 8002)))
