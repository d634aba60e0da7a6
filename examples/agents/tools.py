"""The tools of the agents. Each one is a request to a service."""

import os

import requests

TOOLS_URL = os.environ.get("TOOLS_URL")


def call(name: str, arguments: str, key: str) -> str:
    """Returns a text for the model. The arguments are JSON. The service ignores a second request with the same key."""
    if not TOOLS_URL:
        print(f"{name}: {arguments}", flush=True)
        return "This tool is only a stand-in, and has done nothing."
    headers = {"Content-Type": "application/json", "Idempotency-Key": key}
    response = requests.post(f"{TOOLS_URL}/{name}", arguments.encode(), headers=headers, timeout=120)
    if response.status_code != 400:  # The model can correct wrong arguments.
        response.raise_for_status()
    return response.text
