"""Stands in for the warehouse and for refunds. It records each request, and ignores no repetition."""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread


@dataclass(frozen=True)
class Effect:
    action: str
    payment: str
    order: str
    key: str | None


class Services(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.effects: list[Effect] = []
        self.has_request = Event()
        self.may_answer = Event()
        self.may_answer.set()
        Thread(target=self.serve_forever, daemon=True).start()

    @contextmanager
    def delay_answers(self) -> Iterator[None]:
        """Keeps activities running after their effect."""
        self.may_answer.clear()
        self.has_request.clear()
        try:
            yield
        finally:
            self.may_answer.set()


class Handler(BaseHTTPRequestHandler):
    server: Services

    def do_POST(self) -> None:
        text = self.rfile.read(int(self.headers["Content-Length"]))
        if not text:  # The shop was killed after it had sent the headers.
            return
        payment = json.loads(text)
        effect = Effect(self.path.lstrip("/"), payment["id"], payment["order"], self.headers["Idempotency-Key"])
        self.server.effects.append(effect)
        self.server.has_request.set()
        self.server.may_answer.wait()
        with suppress(ConnectionError):
            self.send_response_only(204)
            self.end_headers()
