"""The web server of an app: its page, the checks of its input, and the wait for a change."""

import os
import re
import signal
from pathlib import Path

import requests
from durabletask.worker import TaskHubGrpcWorker
from flask import Flask, Response, abort, jsonify, request, send_from_directory
from flask.typing import ResponseReturnValue

from . import hub


def create_app(module: str) -> Flask:
    app = Flask(module)

    @app.get("/")
    def page() -> Response:
        return app.send_static_file("index.html")

    @app.get("/common/static/<name>")
    def common_file(name: str) -> Response:
        return send_from_directory(Path(__file__).parent / "static", name)

    @app.errorhandler(requests.RequestException)
    def report_failure(error: requests.RequestException) -> ResponseReturnValue:
        app.logger.warning("A request to Durahub has failed: %s", error)
        answer = error.response
        if answer is not None and answer.status_code < 500 and not hub.is_temporary(answer):
            return "The request was refused. The log of the app says why.\n", 502
        return "Please repeat the request.\n", 503, {"Retry-After": "1"}

    return app


def text_field(name: str) -> str:
    """Returns a field of the request's JSON body."""
    body = request.get_json()
    text = body.get(name) if isinstance(body, dict) else None
    if not isinstance(text, str) or not 1 <= len(text) <= 1000:
        abort(400, f"The field {name} must be a text of 1 to 1,000 characters.")
    return text


def checked_id(text: str) -> str:
    """Returns an id that is safe in a path, in a header, and as the key of an entity."""
    if not re.fullmatch(r"[A-Za-z0-9_-]{1,64}", text):
        abort(400, "An id must have 1 to 64 letters, digits, hyphens or underscores.")
    return text


def watch(path: str, field: str) -> ResponseReturnValue:
    """Answers with one field of an instance or an entity. If the browser has the current tag, waits for a change."""
    tag = request.headers.get("If-None-Match")
    headers = {"If-None-Match": tag, "Prefer": "wait=25"} if tag else {}
    response = requests.get(f"{hub.API}{path}?values=true", headers=headers, timeout=hub.TIMEOUT_SECONDS)
    if "ETag" not in response.headers:  # The 404 of a missing instance or entity has a tag too.
        response.raise_for_status()
    if response.status_code == 304:
        return "", 304
    return jsonify(response.json().get(field)), {"ETag": response.headers["ETag"]}


def serve(app: Flask, worker: TaskHubGrpcWorker, default_port: int) -> None:
    """Runs the web server and the worker. After Ctrl+C or SIGTERM, the worker first completes its running work."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Both apps can share a task hub, because each worker asks only for its own names.
    worker.use_work_item_filters()
    with worker:
        worker.start()
        app.run("127.0.0.1", int(os.environ.get("PORT", default_port)))
