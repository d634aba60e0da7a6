"""What a web backend would do: it changes the plan of a subscription, and reads the account after this change."""

from dataclasses import asdict

import requests

from .subscription import Account, Change


class SubscriptionEnded(Exception):
    pass


def change_plan(http: requests.Session, instance_url: str, change: Change) -> Account:
    event, key = {"inputValue": asdict(change)}, {"Idempotency-Key": change.id}
    sent = http.post(f"{instance_url}/events/change", json=event, headers=key, timeout=30)
    sent.raise_for_status()

    headers: dict[str, str] = {}
    while True:
        response = http.get(f"{instance_url}?values=true", headers=headers, timeout=30)
        response.raise_for_status()
        if response.status_code == 304:
            raise TimeoutError("the change is stored, and will take effect later")
        instance = response.json()
        account = instance.get("customStatusValue")
        if account and change.id in account["changes"]:
            return Account(**account)
        if instance["status"] == "completed":
            raise SubscriptionEnded("a cancellation came before this change")
        headers = {"If-None-Match": response.headers["ETag"], "Prefer": "wait=10"}
