"""A scripted model with the chat completions of OpenAI, and the service of the tools. Both listen on loopback."""

import json
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from time import monotonic
from typing import Any

from tests.tools.examples.processes import until

# The name and the arguments of a tool call.
Call = tuple[str, dict[str, Any]]


def read(number: int) -> Call:
    return "read_page", {"number": number}


def mail(text: str) -> Call:
    return "send_mail", {"text": text}


def page(number: int) -> str:
    """A result of 2 kB."""
    return f"Page {number}: ".ljust(2000, "x")


@dataclass
class Request:
    path: str
    key: str | None
    body: Any
    time: float


class Service:
    def __init__(self, cleanup: ExitStack) -> None:
        self.requests: list[Request] = []
        # While this is set, each request that is not held fails with this status.
        self.error: int | None = None
        self.error_headers: dict[str, str] = {}
        # A request for which this function is true gets no answer until `release`.
        self.holds: Callable[[Request], bool] = lambda _: False
        self._held: list[Request] = []
        self._released = threading.Event()
        service = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                status, headers, text = service._respond(Request(self.path, self.headers["Idempotency-Key"], body, monotonic()))
                with suppress(ConnectionError):  # The test may have killed the caller.
                    self.send_response(status)
                    for name, value in {"Content-Length": str(len(text.encode())), **headers}.items():
                        self.send_header(name, value)
                    self.end_headers()
                    self.wfile.write(text.encode())

            def log_message(self, *_: Any, **__: Any) -> None:
                pass

        server = cleanup.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        cleanup.callback(server.shutdown)
        cleanup.callback(self.release)
        self.url = f"http://127.0.0.1:{server.server_port}"

    def _respond(self, request: Request) -> tuple[int, dict[str, str], str]:
        self.requests.append(request)
        if not self._released.is_set() and self.holds(request):
            self._held.append(request)
            self._released.wait()
        if error := self.error:
            text = json.dumps({"error": {"message": f"scripted error {error}"}})
            return error, {"Content-Type": "application/json", **self.error_headers}, text
        content_type, text = self.answer(request)
        return 200, {"Content-Type": content_type}, text

    def answer(self, request: Request) -> tuple[str, str]:
        """Returns the type and the text of the response."""
        raise NotImplementedError

    def await_held(self, count: int = 1) -> None:
        until(f"{count} requests are held", lambda: len(self._held) >= count)

    def await_further_requests(self, count: int) -> None:
        wanted = len(self.requests) + count
        until(f"{count} further requests arrive", lambda: len(self.requests) >= wanted)

    def release(self) -> None:
        self._released.set()


class Tools(Service):
    def answer(self, request: Request) -> tuple[str, str]:
        return "text/plain", page(request.body["number"]) if request.path == "/read_page" else "sent"

    def calls(self) -> list[Call]:
        return [(it.path[1:], it.body) for it in self.requests]

    def effects(self) -> list[Call]:
        """The calls that remain if the service ignores a repeated idempotency key."""
        return list({it.key: (it.path[1:], it.body) for it in self.requests}.values())


def step_of(request: Request) -> int:
    """The number of replies of the model since the last question."""
    roles = [it["role"] for it in reversed(request.body["messages"])]
    return roles[: roles.index("user")].count("assistant")


class Model(Service):
    """For each question, makes the calls of `script` one by one. Then it answers with the number of messages that it has got."""

    def __init__(self, cleanup: ExitStack) -> None:
        super().__init__(cleanup)
        self.script: list[Call] = []

    def answer(self, request: Request) -> tuple[str, str]:
        step, count = step_of(request), len(request.body["messages"])
        message: dict[str, Any] = {"role": "assistant", "content": f"{count} messages"}
        if step < len(self.script):
            name, arguments = self.script[step]
            function = {"name": name, "arguments": json.dumps(arguments)}
            message |= {"content": None, "tool_calls": [{"index": 0, "id": f"call{count}", "type": "function", "function": function}]}
        choice = {"index": 0, "finish_reason": "tool_calls" if "tool_calls" in message else "stop"}
        common = {"id": f"reply{count}", "created": 1, "model": "scripted"}
        if not request.body.get("stream"):
            return "application/json", json.dumps({**common, "object": "chat.completion", "choices": [{**choice, "message": message}]})
        chunk = {**common, "object": "chat.completion.chunk", "choices": [{**choice, "delta": message}]}
        return "text/event-stream", f"data: {json.dumps(chunk)}\n\ndata: [DONE]\n\n"

    def hold_step(self, step: int) -> None:
        self.holds = lambda request: step_of(request) == step

    def steps(self) -> list[int]:
        return [step_of(it) for it in self.requests]

    def last_texts(self, role: str) -> list[str]:
        """The texts of one role in the last request."""
        return [it["content"] for it in self.requests[-1].body["messages"] if it["role"] == role]
