"""Runs one random order whose handlers fail or get stuck, and an operator who gives each command twice.

For example, an outage fails the order and its refund. The operator tries a reset, which the server must refuse, and repairs the
handler later. An order is shipped when it completes. No order may be both shipped and refunded, and none may be paid twice.

Only a waiver and a client's new start excuse a run. The operator leaves out what the manual calls harmful: a reset or a restart
of an order that runs or has completed, and a reset that keeps refunded steps.
"""

import functools
import itertools
import json
import time
from collections import Counter

from checker import require
from hub import Refused
from ledger import HANDLER, STOPPED, Key, LedgerCase, effective_keys, run_of

JOB_DELAY_SECONDS = 10
ORDER = "purchase"
UNDOING_STEPS = ("refund", "release")


class RepairCase(LedgerCase):
    def run(self):
        self.begin()
        for _ in range(self.random.randint(2, 6)):
            if self.random.random() < 0.75:
                self.wait(self.is_at_rest, lambda: (6, "an instance does not end"))
            else:
                time.sleep(self.random.random() * 0.4)
            if self.random.random() < 0.3:
                self.set_fault(self.random.choice([None, None, self.random_fault()]))
            self.act()
        self.set_fault(None)
        self.settle()
        self.random.choice([self.purge_order, self.purge_order, self.expire, self.note_shipments])()
        for handler in self.stopped_handlers():
            self.repair_handler(handler, "restart")
        self.settle()
        self.wait(self.has_ended, lambda: (6, "a parent still waits"))
        self.note_shipments()
        self.check_fees()
        self.wait(self.is_free, lambda: (6, "a permit is left"))
        self.check_ledger()

    def begin(self):
        chance, choice = self.random.random, self.random.choice
        self.set_rules()
        self.fault = None
        # The keys on which each completed run relies, and the number of orders that the client has meant.
        self.shipments, self.order_count = {}, 1
        # The runs that a waiver or a client's new start has left to a person.
        self.excused = set()
        self.waived, self.terminated = set(), set()
        # A job waits before it begins, so few programs have one.
        self.may_run_job = int(self.root[1:]) % 40 == 1
        self.may_excuse = chance() < 0.4
        self.runs_once = chance() < 0.3
        if self.runs_once:
            self.hub.send("PUT", f"/limits/orchestration/{choice([ORDER, '*'])}", {"once": True})
        if self.has_retries:
            errors = ["declined", *(f"{it} is down" for it in UNDOING_STEPS)]
            self.hub.send("PUT", "/limits/activity/*", {"retryForMilliseconds": -1, "retryExcept": errors})
            self.change_world(flaky=["charge"])
        self.hub.send("POST", "/limits/activity/fee/pause")
        self.numbers, self.expected = itertools.count(), []
        self.input = {"case": self.root, "venue": "hall", "stages": self.generate_order()}
        self.note(f"{'order_that_runs_once' if self.runs_once else 'order'} {json.dumps(self.input)}")
        self.set_fault(self.random_fault())
        self.hub.call("PUT", self.root, body=self.new_start([]))

    def new_start(self, replace):
        """Each start has another input. Otherwise the server would take it for a repetition of the last one."""
        return {"name": ORDER, "input": json.dumps({**self.input, "number": next(self.numbers)}), "replace": replace}

    def generate_order(self):
        """Each order takes money, and most fail after that."""
        middle = [self.generate_step(self.random.choice([0, 1, 1])) for _ in range(self.random.choice([1, 1, 2]))]
        last = {**self.generate_step(0, "check"), "failures": self.random.choice([0, 1, 1, 1, 2])}
        if self.random.random() < 0.3:
            # This child starts a fee in the turn in which it fails. The fee stays in the queue until `check_fees`.
            last = {"kind": "payment", "name": f"payment{next(self.numbers)}", "fee": True, "stages": [[last]]}
        return [[self.generate_step(0, "charge")], middle, [last]]

    def random_fault(self):
        return self.random.choice(["deploy", "deploy", "outage", "pause", None])

    def set_fault(self, fault):
        """A bad deploy fails a handler before its first step, and an outage after it. A pause lets it wait."""
        for name in UNDOING_STEPS:
            if fault == "pause":
                self.hub.send("POST", f"/limits/activity/{name}/pause")
            elif self.fault == "pause":
                self.hub.send("POST", f"/limits/activity/{name}/resume")
        self.fault = fault
        self.change_world(broken={"deploy": ["handler"], "outage": ["refund"]}.get(fault, []))

    def active(self):
        instances = self.hub.instances()
        waiting = self.waiting_parents(instances)
        active = [it for key, it in instances.items() if not it["completedAt"] and key not in waiting]
        if active and self.has_retries:
            self.resend()
        if self.hub.has_kills:
            for instance in active:
                self.end_long_grace(self.hub.find(instance["instanceId"]) or {})
        return active, instances

    def is_at_rest(self):
        active, _ = self.active()
        return not active or (self.fault == "pause" and any(it["name"] == HANDLER for it in active))

    def has_settled(self):
        active, instances = self.active()
        if not active:
            # A list reads one partition after the other, and a start can be on its way.
            time.sleep(0.1)
            return self.hub.instances() == instances

    def has_ended(self):
        instances = self.hub.instances()
        self.cancel_waiting_parents(instances)
        return self.has_settled() and all(it["completedAt"] for it in self.hub.instances().values())

    def named(self, name):
        """The retention can delete an instance just after the list."""
        return [it for it in super().named(name) if it]

    def stopped_handlers(self):
        return [it for it in self.named(HANDLER) if it["status"] in STOPPED]

    def note_shipments(self):
        for order in (it for it in self.named(ORDER) if it["status"] == "completed"):
            output = json.loads(order["output"])
            self.shipments[output["run"]] = {Key(*it.split()) for it in output["keys"]}

    def act(self):
        order = self.hub.find(self.root)
        status = order["status"] if order else "deleted"
        actions = [self.repair_one_handler, *[self.run_job] * 20 * self.may_run_job]
        if status in STOPPED:
            actions += [self.rewind_order] * 5 + [self.reset_order] * 5 + [self.restart_order] * 3 + [self.copy_order]
            actions += [self.repair_one_handler, self.purge_order, self.expire]
        elif status == "completed":
            actions += [self.purge_order, self.stop_one]
        elif order:
            actions += [self.stop_one] * 2 + [self.terminate_handler] * 4
            actions += [self.repair_one_handler] * 4 * bool(self.due())
        if self.may_excuse:
            actions += [self.start_anew] + [self.waive, self.waive, self.waive, self.purge_handler] * (status in (*STOPPED, "deleted") or bool(self.due()))
        if self.runs_once:
            actions += [self.start_anew, self.restart_order] * 2
        self.random.choice(actions)()

    def twice(self, name, instance, send):
        """Gives a command and repeats it. Returns whether the server has accepted it.

        Meanwhile, a new run waits at its first step. Otherwise it could complete, and the second restart would rightly pay again.
        """
        self.change_world(hanging=["admit"])
        is_accepted = False
        for _ in range(2):
            try:
                send()
                self.note(f"{name} {instance}")
                is_accepted = True
            except Refused as error:
                assert error.status != 400, error
                self.note(f"refused_{name} {instance}: {error}")
        self.change_world(hanging=[])
        return is_accepted

    def post(self, name, instance, action, body=None):
        return self.twice(name, instance, lambda: self.hub.call("POST", instance, f"/{action}", body))

    def stop_one(self):
        others = [key for key, it in self.hub.instances().items() if it["name"] != HANDLER]
        instance = self.random.choice([self.root, self.random.choice(others or [self.root])])
        if self.random.random() < 0.5:
            self.post("cancel", instance, "cancel", {"graceMilliseconds": self.random.choice([0, 3_600_000])})
        else:
            self.post("terminate", instance, "terminate", {"recursive": self.random.random() < 0.5})

    def rewind_order(self):
        is_stopped = (self.hub.find(self.root) or {}).get("ending", {}).get("lateStop")
        require(not (self.post("rewind_order", self.root, "rewind") and is_stopped), 7, "a rewind has continued a stopped order")

    def restart_order(self):
        self.post("restart_order", self.root, "restart")

    def due_handler_of_order(self):
        order = self.hub.find(self.root) or {}
        current = order.get("ending", {}).get("handlerInstanceId")
        return next((it for it in self.stopped_handlers() if it["instanceId"] == current), None)

    def reset_order(self):
        """After a complete undoing, only a reset to the first step keeps no refunded step."""
        steps = self.hub.steps(self.root)
        step = self.random.choice([0, len(steps) - 1]) if steps and self.due_handler_of_order() else 0
        self.post("reset_order", self.root, "reset", {"to": str(step)})

    def copy_order(self):
        """Two accepted copies would rightly pay twice, so this is only tried where the server must refuse it."""
        handler = self.due_handler_of_order()
        if handler and run_of(handler) not in self.excused:
            self.post("copy_order", self.root, "restart", {"newId": True})

    def start_anew(self):
        """With `once`, the client may ask to replace anything. Only a purge or the retention then lets it order again."""
        order = self.hub.find(self.root)
        if not self.runs_once and order and order["status"] not in STOPPED:
            return
        replace = [*STOPPED, *["pending", "running", "completed"] * self.runs_once]
        unfinished = {run_of(it) for it in self.named(HANDLER) if it["status"] != "completed"}
        must_be_refused = order and self.has_due_handler(order)
        is_accepted = self.twice("start_anew", self.root, functools.partial(self.hub.call, "PUT", self.root, body=self.new_start(replace)))
        require(not (is_accepted and must_be_refused), 10, "a start has replaced an order with an unfinished compensation")
        self.order_count += not order
        if is_accepted and (not order or not self.runs_once):
            self.excused |= unfinished

    def has_due_handler(self, instance):
        """The handlers of its descendants count too."""
        key = instance["instanceId"]
        children = [self.hub.find(it["instanceId"]) for it in self.hub.steps(key) if it["kind"] == "child"]
        children = [it for it in children if it and it["parentInstanceId"] == key and it["createdAt"] >= instance["createdAt"]]
        return instance.get("ending", {}).get("handlerInstanceId") in self.due() or any(map(self.has_due_handler, children))

    def terminate_handler(self):
        for handler in [it for it in self.named(HANDLER) if not it["completedAt"]][:1]:
            self.terminated.add(handler["instanceId"])
            self.post("terminate_handler", handler["instanceId"], "terminate")

    def pick_handler(self):
        handlers = self.stopped_handlers()
        return self.random.choice(handlers) if handlers else None

    def repair_one_handler(self):
        if handler := self.pick_handler():
            self.repair_handler(handler, self.random.choice(["restart", "restart", "rewind", "reset", "copy"]))

    def repair_handler(self, handler, way):
        instance = handler["instanceId"]
        body = {"restart": {}, "rewind": {"repeatFailed": True}, "reset": {"to": "0"}, "copy": {"newId": True}}[way]
        if self.random.random() < 0.3:
            body["undoAnyway"] = True
        is_accepted = self.post(f"{way}_handler", instance, "restart" if way == "copy" else way, body)
        require(not (is_accepted and instance in self.waived), 10, f"{instance} was waived, but runs again")

    def waive(self):
        if handler := self.pick_handler():
            instance = handler["instanceId"]
            require(self.post("waive", instance, "waive") or not self.hub.find(instance), 10, f"{instance} cannot be waived")
            self.waived.add(instance)
            self.excused.add(run_of(handler))

    def purge_handler(self):
        if handler := self.pick_handler():
            instance = handler["instanceId"]
            self.twice("purge_handler", instance, lambda: self.hub.call("DELETE", instance))
            self.excused.add(run_of(handler))

    def purge_order(self):
        self.note_shipments()
        self.twice("purge_order", self.root, lambda: self.hub.call("DELETE", self.root))

    def expire(self):
        """Lets the retention delete what it may. Nothing must run meanwhile, or a shipment could expire unseen."""
        if not self.has_settled():
            return
        self.note_shipments()
        due, before = self.due(), self.hub.instances()
        names = [f"keep-{it}" for it in self.random.choice([["completed"], ["completed", *STOPPED]])]
        self.hub.send("PATCH", "/settings", dict.fromkeys(names, "1s"))
        time.sleep(1.1)
        self.hub.send("PATCH", "/settings", dict.fromkeys(names, "default"))
        deleted = set(before) - set(self.hub.instances())
        self.note(f"{'expired' if deleted else 'expired_nothing'} {sorted(deleted)}")
        require(not due & deleted, 10, f"the retention has deleted the due handlers {due & deleted}")

    def run_job(self):
        """The id of a handler begins with that of its order, so the filter of the termination matches handlers too."""
        jobs = [
            ("terminate", f"id:{self.root}* status:running"),
            ("restart", f"name:{ORDER} status:failed"),
            ("rewind", f"name:{ORDER} status:failed"),
            ("restart", f"name:{HANDLER} status:failed"),
        ]
        action, query = self.random.choice(jobs)
        self.may_run_job = False
        self.change_world(hanging=["admit"])
        self.note(f"job_{action} {query}")
        numbers = [self.hub.send("POST", "/jobs", {"action": action, "q": query})["number"] for _ in range(2)]
        time.sleep(JOB_DELAY_SECONDS)
        self.wait(lambda: all(self.hub.send("GET", f"/jobs/{it}")["endedAt"] for it in numbers), lambda: (6, "a job does not end"))
        self.change_world(hanging=[])

    def check_fees(self):
        """No fee has left the queue so far. So one that was refunded must have been dropped."""
        refunded = {tuple(words[1:]) for words in self.lines() if words[0] == "refund" and words[3].startswith("payment")}
        self.hub.send("POST", "/limits/activity/fee/resume")
        if refunded:
            self.note("refunded_fee")
            time.sleep(0.5)
            late = refunded & {tuple(words[1:]) for words in self.lines() if words[0] == "fee"}
            require(not late, 9, f"a fee has begun after its refund: {late}")

    def check_ledger(self):
        effective = effective_keys(self.lines())
        require(len(self.shipments) <= self.order_count, 10, f"{self.order_count} orders were shipped as {list(self.shipments)}")
        for run, keys in self.shipments.items():
            require(sorted(it.step for it in keys) == sorted(self.expected), 10, f"{run} has completed with {keys} of {self.expected}")
            # The handler of an excused run can free the seat of a later one. A refund only concerns its own key.
            lost = {it.step for it in keys - effective if not (self.excused and it.step.startswith("reserve"))}
            require(not lost or run in self.excused, 10, f"{run} is both shipped and refunded: {lost}")
            self.note(f"shipped {run}")

        shipped = set().union(*self.shipments.values())
        left = {it for it in effective - shipped if it.run not in self.excused}
        paid = Counter([*(it.step for it in left), *{it.step for it in shipped if it.run not in self.excused}])
        require(max(paid.values(), default=0) <= 1, 10, f"the order is paid twice: {paid}")
        due = self.due()
        handlers = self.named(HANDLER)
        reported = {run_of(it) for it in handlers if it["instanceId"] in due}
        require({it.run for it in left} <= reported, 9, f"no handler is due, but the order still has {left}")
        for handler in (it for it in handlers if it["status"] == "terminated"):
            # If the repairs of a handler and of its order cross, the server terminates the handler.
            is_wanted = handler["instanceId"] in self.terminated or "has continued" in (handler["output"] or "")
            require(is_wanted, 10, f"nobody has asked to terminate {handler['instanceId']}")
        self.note("excused" if self.excused else "not_excused")

    def clean_up(self):
        self.hub.send("PATCH", "/settings", {f"keep-{it}": "default" for it in ("completed", *STOPPED)})
        super().clean_up()
