"""The connections to Durahub: the REST API for the web handlers, and gRPC for the worker."""

import logging
import os
from typing import Any

import requests
from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.worker import ConcurrencyOptions

GRPC_URL = os.environ.get("GRPC_URL", "http://127.0.0.1:8080")
REST_URL = os.environ.get("REST_URL", "http://127.0.0.1:8082")
TASK_HUB = os.environ.get("TASK_HUB", "default")
API = f"{REST_URL}/api/v1/hubs/{TASK_HUB}"
# Longer than the 30 s for which Durahub waits for the answer of an entity.
TIMEOUT_SECONDS = 40


def send(method: str, path: str, body: dict[str, Any], key: str | None = None) -> requests.Response:
    """Sends a change. Raises an exception unless Durahub confirms that it has stored the change."""
    headers = {"Idempotency-Key": key} if key else {}
    response = requests.request(method, API + path, json=body, headers=headers, timeout=TIMEOUT_SECONDS)
    response.raise_for_status()
    return response


def read(path: str) -> Any:
    response = requests.get(API + path, timeout=TIMEOUT_SECONDS)
    response.raise_for_status()
    return response.json()


def reason(response: requests.Response | None) -> str | None:
    """Returns the reason of an error, such as INSTANCE_ENDED. The error of a proxy has none."""
    if response is None or response.headers.get("Content-Type") != "application/problem+json":
        return None
    return str(response.json()["reason"])


def is_temporary(refusal: requests.Response) -> bool:
    return "Retry-After" in refusal.headers or reason(refusal) in ("INSTANCE_TERMINATING", "DEADLINE_EXCEEDED")


def call(entity: str, operation: str, value: object = None, key: str | None = None) -> Any:
    """Calls an operation of an entity, and returns its result."""
    answer = send("POST", f"/entities/{entity}/calls/{operation}?values=true", {"inputValue": value}, key).json()
    if answer["status"] == "waiting":
        raise requests.Timeout(f"{entity} has not answered yet")
    if answer["status"] != "completed":
        raise RuntimeError(f"the operation {operation} of {entity} has failed: {answer['failure']}")
    return answer.get("outputValue")


def create_worker() -> DurableTaskSchedulerWorker:
    return DurableTaskSchedulerWorker(
        host_address=GRPC_URL,
        taskhub=TASK_HUB,
        token_credential=None,
        secure_channel=False,
        logger=logging.getLogger("worker"),
        # Work that waits for a service or a model occupies a thread, and the default has only a few.
        concurrency_options=ConcurrencyOptions(maximum_thread_pool_workers=64),
    )
