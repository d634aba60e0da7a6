"""The requests of a case's operator and customer. Each one that the server acknowledges goes into the journal."""

import contextlib
import itertools
import json
import time
from datetime import UTC, datetime

import grpc
from durabletask.client import OrchestrationStatus

from hub import Refused
from race_code import payments_in
from race_journal import Cancellation, Event, Intervention, Note, Repair, Resend, Waiver

# What a client gets from a server that has understood its request.
REFUSALS = (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.FAILED_PRECONDITION)


class Operator:
    def __init__(self, hub, client, scene):
        self.hub, self.client, self.scene, self.journal = hub, client, scene, scene.journal
        self.began = datetime.now(UTC)
        self.unsent_events, self.numbers = list(scene.program.events), itertools.count()

    @contextlib.contextmanager
    def noting_refusal(self):
        try:
            yield
        except Refused as error:
            assert error.status in (404, 409), error
            self.journal.add(Note("refused", str(error)))

    def call_sdk(self, method, *arguments, **options):
        """Like `HubWithKills`, this repeats a request until its node is back."""
        for _ in range(300):
            try:
                return method(*arguments, **options)
            except grpc.RpcError as error:
                if error.code() in REFUSALS:
                    raise Refused(409, error.details()) from None
                if not self.hub.has_kills:
                    raise
                time.sleep(0.2)
        raise TimeoutError(f"{method.__name__} gets no answer")

    def start(self, instance, replace=()):
        name = "insured_order" if self.scene.program.is_insured else "order"
        # The server takes a start with the same content for a repetition.
        self.hub.call("PUT", instance, body={"name": name, "tags": {"number": str(next(self.numbers))}, "replace": list(replace)})

    def start_again(self):
        self.start(self.scene.root, ["failed", "terminated"])
        self.journal.add(Intervention("new_start"))

    def start_second_order(self):
        self.start(f"{self.scene.prefix}second")
        self.journal.add(Intervention("second_order"))

    def send_event(self):
        name = self.unsent_events.pop(0)
        event = f"{name}{next(self.numbers)}"
        self.call_sdk(self.client.raise_orchestration_event, self.scene.root, name, data=event)
        self.journal.add(Event(name, event))

    def resend(self):
        self.journal.add(Resend())
        self.hub.send("POST", "/activities/*/resend")

    def open_timers(self, instance):
        return [it["number"] for it in self.hub.steps(instance) if (it["kind"], it["state"]) == ("timer", "open")]

    def fire(self, instance, step):
        self.journal.add(Note("fire", f"{instance['instanceId']} step {step}"))
        self.hub.call("POST", instance["instanceId"], f"/steps/{step}/control", {"action": "fire", "executionId": instance["executionId"]})

    def cancel(self, instance, **options):
        self.hub.call("POST", instance, "/cancel", options)
        self.journal.add(Cancellation(instance, "cancel"))

    def terminate(self, instance, is_recursive):
        self.call_sdk(self.client.terminate_orchestration, instance, recursive=is_recursive)
        self.journal.add(Cancellation(instance, "terminate"))

    def terminate_handler(self, handler):
        self.hub.call("POST", handler, "/terminate", {"recursive": False})
        self.journal.add(Intervention("terminate_handler", handler))

    def payments_of(self, handler):
        return payments_in(json.loads(self.hub.call("GET", handler)["input"]))

    def waive(self, handler, is_refunded_by_hand):
        payments, began = self.payments_of(handler), time.time()
        self.hub.call("POST", handler, "/waive")
        self.journal.add(Waiver(handler, payments, is_refunded_by_hand, at=began))

    def purge_failed(self, is_recursive):
        self.journal.add(Intervention("purge"))
        self.call_sdk(self.client.purge_orchestrations_by, self.began, runtime_status=[OrchestrationStatus.FAILED], recursive=is_recursive)

    def repair(self, target, options):
        """Makes one pass, and returns its answer. `options` gets the attempt, for further passes."""
        preview = self.hub.call("GET", target, "/repair", **{name: "true" for name, value in options.items() if value is True})
        options.setdefault("attempt", preview["attempt"])
        repair = self.journal.add(Repair(target, dict(options), [preview]))
        repair.reports.append(self.hub.call("POST", target, "/repair", options))
        self.send_dropped_events_again(repair)
        return repair.reports[-1]

    def send_dropped_events_again(self, repair):
        if self.scene.root in repair.listed(["startsOver"]):
            self.unsent_events += sorted(repair.steps("dropped") - set(self.unsent_events))
