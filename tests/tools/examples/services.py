"""Stands in for the warehouse and for refunds. It records each request that it accepts, and ignores no repetition."""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from random import Random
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
        self.refused: set[Effect] = set()
        self.has_request = Event()
        self.may_answer = Event()
        self.may_answer.set()
        Thread(target=self.serve_forever, daemon=True).start()

    def refuses(self, effect: Effect) -> bool:
        """The first request for about every tenth effect meets an outage, so the shop must repeat it."""
        if effect in self.refused or Random(effect.key).random() >= 0.1:
            return False
        self.refused.add(effect)
        return True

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
        if self.server.refuses(effect):
            self.answer(503)
            return
        self.server.effects.append(effect)
        self.server.has_request.set()
        self.server.may_answer.wait()
        self.answer(204)

    def answer(self, status: int) -> None:
        with suppress(ConnectionError):
            self.send_response_only(status)
            self.end_headers()
