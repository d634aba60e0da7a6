"""Checks what the repair of a family says and does.

The checker knows the program, the ledger, the faults, what the operator's colleagues have done, and the status of each instance.
It never asks the server why an instance cannot go on.
"""

import json
from collections import Counter

from checker import require
from family_programs import EFFECTS, children_of, names_in, steps_of, tree_of
from ledger import Key, effective_keys

STOP_REASON = "the customer has asked"
STOPPED = ("failed", "terminated")


class FamilyChecker:
    def __init__(self, case, order):
        self.case, self.order, self.id_of = case, order, case.id_of
        self.parts = {self.id_of(it): it for it in tree_of(order)}
        self.parents = {child["name"]: it for it in tree_of(order) for child in children_of(it)}
        # The ids that a colleague has tried to cancel or terminate, has purged, and has waived.
        self.stopped, self.purged, self.waived = set(), set(), set()
        # The execution in which a colleague has ended an instance.
        self.stopped_executions = {}
        self.instances = {}
        # What `check_reasons` has got last.
        self.verdicts, self.before, self.starts_over = {}, {}, False

    def read(self, instances):
        self.instances = {key: self.case.hub.find(key) for key in instances}

    def note_stopped(self, instances):
        for key in self.stopped & set(self.parts) - set(self.stopped_executions):
            instance = self.case.hub.find(key) if instances.get(key, {}).get("status") == "terminated" else None
            if instance and STOP_REASON in (instance["output"] or ""):
                self.stopped_executions[key] = instance["executionId"]

    def note_stopped_failure(self, before, after):
        """The server has acknowledged a colleague's request between these two views of an instance."""
        if before and after and before["status"] == after["status"] == "failed" and before["executionId"] == after["executionId"]:
            self.stopped_executions[after["instanceId"]] = after["executionId"]

    def ancestors(self, part):
        parent = self.parents.get(part["name"])
        return [parent, *self.ancestors(parent)] if parent else []

    def instance(self, part):
        """Returns None for an instance that an earlier run of the parent has left behind."""
        instance, parent = self.instances.get(self.id_of(part)), self.parents.get(part["name"])
        if not instance or not parent:
            return instance
        run = (self.instance(parent) or {}).get("customStatus")
        return instance if run and json.loads(instance["input"])["parentRun"] == run.strip('"') else None

    def status(self, part):
        return (self.instance(part) or {}).get("status")

    def handler(self, part):
        ending = (self.instance(part) or {}).get("ending", {})
        return self.instances.get(ending.get("handlerInstanceId")) or {}

    def is_undone(self, part):
        return self.handler(part).get("status") == "completed"

    def is_due(self, part):
        return self.handler(part).get("status") in STOPPED and self.handler(part)["instanceId"] not in self.waived

    def was_stopped(self, part):
        """A failed instance stores a cancellation or termination too, and keeps its status."""
        return self.status(part) in STOPPED and any(self.id_of(it) in self.stopped for it in [part, *self.ancestors(part)])

    def is_missing(self, part):
        return self.id_of(part) in self.purged and not self.instance(part)

    def is_id_in_use(self, part):
        """A retry policy has started an ancestor anew, while the undoing of this part was due."""
        is_left_behind = self.id_of(part) in self.instances and not self.instance(part)
        return is_left_behind and any(it.get("isRetried") for it in self.ancestors(part)) and part["kind"] == "insured"

    def has_run_again(self, instance):
        """Whether the execution of an instance has begun during the current attempt."""
        return instance["executionId"] != self.before.get(instance["instanceId"], {}).get("executionId")

    def must_fail(self, handler):
        end = json.loads(handler["input"])
        return end["wasRepaired"] or end["omittedSteps"] or {"handler", "refund"} & set(self.case.world["broken"])

    def has_completed_step(self, handler):
        return any((it["kind"], it["state"]) == ("activity", "completed") for it in self.case.hub.steps(handler["instanceId"]))

    def has_refunded_itself(self, part):
        run = self.instance(part)["customStatus"].strip('"')
        return part.get("compensates") and any(words[:2] == ["refund", run] for words in self.case.lines())

    def has_parent_gone_on(self, part, parent):
        """Only an optional child is passed over. But a running parent also begins steps for the retry policy of a sibling."""
        if self.status(parent) == "running" and any(it.get("isRetried") for it in children_of(parent) if it is not part):
            return True
        return part.get("isOptional") and part not in parent["stages"][-1]

    def steps_of_running(self, parent):
        return steps_of(parent) if parent and self.status(parent) == "running" else []

    def is_true(self, reason, part):
        status, handler, parent = self.status(part), self.handler(part), self.parents.get(part["name"])
        descendants, has_stopped = tree_of(part)[1:], status in STOPPED
        match reason:
            case "stays":
                return self.was_stopped(part) and not self.is_due(part)
            case "staysWithChildren":
                return status == "failed" and any(self.id_of(it) in self.verdicts for it in children_of(part))
            case "isUndone":
                return has_stopped and self.is_undone(part) and not self.starts_over
            case "failedAgain":
                # A parent that keeps the failure of a child also fails again without a fault.
                has_cause = self.case.world["broken"] or any(self.status(it) != "completed" for it in descendants)
                return has_stopped and has_cause and self.has_run_again(self.instance(part))
            case "handlerFailedAgain":
                return handler.get("status") == "failed" and self.has_run_again(handler) and self.must_fail(handler)
            case "handlerHasCompletedStep":
                return handler.get("status") == "failed" and not self.starts_over and self.has_completed_step(handler)
            case "handlerTerminated":
                return handler.get("status") == "terminated" and handler["instanceId"] in self.stopped
            case "waived":
                return handler.get("instanceId") in self.waived
            case "compensated":
                return status == "failed" and self.has_refunded_itself(part)
            case "timedOut":
                return has_stopped and any(it["kind"] == "timer" for it in steps_of(part) + self.steps_of_running(parent))
            case "completedChild":
                return self.is_undone(part) and any(self.status(it) == "completed" for it in descendants)
            case "runningChild":
                return self.is_undone(part) and any(self.status(it) in ("pending", "running") for it in descendants)
            case "unsafeChild":
                return self.is_undone(part) and any(self.is_unsafe(it) for it in descendants)
            case "cancelledByFailure":
                return status == "terminated" and not handler and any(it["kind"] == "insured" for it in self.ancestors(part))
            case "missing":
                return self.is_missing(part)
            case "idInUse":
                return self.is_id_in_use(part)
            case "parentWentOn":
                return has_stopped and self.has_parent_gone_on(part, parent)
            case "parentIsBusy":
                return has_stopped and self.status(parent) == "running" and any(it["kind"] in EFFECTS for it in steps_of(parent))
            case "parentCompleted":
                return has_stopped and self.status(parent) == "completed"
            case "parentStays":
                is_left = self.verdicts.get(self.id_of(parent)) not in (None, "staysWithChildren")
                # Its next failure would cancel this child.
                would_cancel = parent["kind"] == "insured" and any(self.id_of(it) in self.verdicts for it in children_of(parent) if it is not part)
                return has_stopped and self.status(parent) in STOPPED and (is_left or would_cancel)
        # The programs have no cause for any other reason.
        return False

    def is_unsafe(self, part):
        has_unfinished_handler = self.handler(part).get("status") in STOPPED
        return has_unfinished_handler or self.was_stopped(part) or self.is_missing(part) or self.is_id_in_use(part)

    def check_reasons(self, report, before, starts_over):
        """`report` is the last pass of an attempt for the order, and `before` has the instances from before this attempt."""
        self.before, self.starts_over = before, starts_over
        self.verdicts = {key: it["reason"] or it["treatment"] for it in report["groups"] for key in it["instanceIds"]}
        for key, reason in self.verdicts.items():
            require(self.is_true(reason, self.parts[key]), 10, f"the repair leaves {key} because of {reason}, which is not true")
            self.case.note(f"true_{reason} {key}")
        for key, part in self.parts.items():
            # What is below an insured part starts over with it, and a completed child stays untouched.
            is_covered = any(it["kind"] == "insured" or (it is not self.order and self.status(it) == "completed") for it in self.ancestors(part))
            is_between_attempts = part.get("isRetried") and self.status(self.parents[part["name"]]) != "completed" and not self.case.is_approved
            if self.status(part) in STOPPED and not is_covered and not is_between_attempts:
                require(key in self.verdicts, 10, f"{key} is {self.status(part)}, but the repair says nothing about it")

    def check_end(self):
        lines = [it for it in self.case.lines() if it[0] != ">"]
        for count in range(len(lines)):
            paid = Counter(it.step for it in effective_keys(lines[: count + 1]))
            require(max(paid.values(), default=0) <= 1, 10, f"a step is in effect twice after {' '.join(lines[count])}")
        effective = effective_keys(lines)
        for key, part in self.parts.items():
            if self.is_undone(part):
                left = {it.step for it in effective} & set(names_in(part, EFFECTS))
                require(not left, 9, f"{key} counts as undone, but still has {left}")
            if self.status(part) == "completed" and not any(self.handler(it) for it in self.ancestors(part)):
                self.check_shipment(part, effective)
        for key, execution in self.stopped_executions.items():
            # The next attempt of an ancestor is another parent, for which this id is a new run.
            is_retried = any(it.get("isRetried") for it in self.ancestors(self.parts[key]))
            is_unchanged = key in self.purged or self.instances[key]["executionId"] == execution
            require(is_retried or is_unchanged, 10, f"a colleague has stopped {key}, but it has run again")
        self.case.note("family_shipped" if self.status(self.order) == "completed" else "family_left")

    def check_shipment(self, part, effective):
        keys = [Key(*it.split()) for it in json.loads(self.instance(part)["output"])]
        skipped = [it for it in children_of(part) if it.get("isOptional") and self.status(it) != "completed"]
        expected = set(names_in(part, EFFECTS)) - {name for it in skipped for name in names_in(it, EFFECTS)}
        require(sorted(it.step for it in keys) == sorted(expected), 10, f"{self.id_of(part)} has completed with {keys} of {expected}")
        require(set(keys) <= effective, 10, f"{self.id_of(part)} is both shipped and refunded: {set(keys) - effective}")
