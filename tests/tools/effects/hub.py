"""A client for the REST API of one task hub."""

import http.client
import json
import time
from urllib.parse import quote, urlencode


class Refused(Exception):
    """The server has answered with a status from 400 to 499."""

    def __init__(self, status, detail):
        super().__init__(f"{status} {detail}")
        self.status = status


class Hub:
    has_kills = False
    # The number of requests that may have changed something, although they have got no answer.
    unanswered_changes = 0

    def __init__(self, address, name):
        self.address, self.name = address, name

    def send(self, method, path, body=None, headers=None, **query):
        connection = http.client.HTTPConnection(self.address, timeout=60)
        try:
            url = f"/api/v1/hubs/{self.name}{path}?{urlencode(query)}"
            connection.request(method, url, body and json.dumps(body), {"Content-Type": "application/json", **(headers or {})})
            response = connection.getresponse()
            text = response.read().decode()
        finally:
            connection.close()
        if 400 <= response.status < 500:
            raise Refused(response.status, json.loads(text)["detail"])
        if response.status >= 500:
            raise ConnectionError(f"{method} {url}: {response.status} {text}")
        assert response.status < 300, f"{method} {url}: {response.status} {text}"
        return json.loads(text) if text else None

    def read_all(self, path, **query):
        items, page = [], ""
        while page is not None:
            answer = self.send("GET", path, limit=1000, page=page, **query)
            items, page = items + answer["items"], answer["next"]
        return items

    def instances(self):
        return {it["instanceId"]: it for it in self.read_all("/orchestrations")}

    def call(self, method, instance, path="", body=None, **query):
        return self.send(method, f"/orchestrations/{quote(instance, safe='')}{path}", body, **query)

    def find(self, instance):
        """Returns None if the instance does not exist, for example because of retention."""
        try:
            return self.call("GET", instance)
        except Refused:
            return None

    def read_list(self, instance, name):
        """Returns the steps or the events of an instance. They are empty if it does not exist."""
        try:
            return self.read_all(f"/orchestrations/{quote(instance, safe='')}/{name}")
        except Refused as error:
            assert error.status in (404, 409), error
            return []

    def steps(self, instance):
        return self.read_list(instance, "steps")

    def events(self, instance):
        return [it["event"] for it in self.read_list(instance, "history")]

    def executions(self, instance):
        """Returns the current execution and those from before repairs, but no kept generations."""
        try:
            return [it["executionId"] for it in self.call("GET", instance, "/executions")["items"] if not it.get("continuedAsNew")]
        except Refused:
            return []


class HubWithKills(Hub):
    """Repeats each request until its node is back."""

    has_kills = True

    def send(self, method, path, *args, **query):
        for attempt in range(300):
            try:
                return super().send(method, path, *args, **query)
            except (OSError, http.client.HTTPException) as error:
                self.unanswered_changes += method != "GET" and not isinstance(error, ConnectionRefusedError)
                time.sleep(0.2)
            except Refused as error:
                # The resume of a name without a limit removes its entry.
                removes = method == "DELETE" or path.startswith("/limits/") and path.endswith("/resume")
                if attempt > 0 and removes and error.status == 404:
                    return None
                # A node that has just started does not know the versions of the others yet.
                if "finish the upgrade" not in str(error):
                    raise
                time.sleep(0.2)
        raise TimeoutError(f"{method} {path} gets no answer")
