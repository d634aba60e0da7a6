"""Fixed programs for the Python SDK: the code of docs/cancel.md, and two bad deploys. The seed chooses one."""

import json

from ledger import HANDLER, LedgerCase, effects_in


class Scene(LedgerCase):
    def run(self):
        self.set_rules()
        scenes = [self.omitted_input, self.failing_refund, self.cancelled_transfers, self.removed_step, self.removed_pause]
        scenes[int(self.root[1:]) % len(scenes)]()

    def until(self, goal, condition):
        return self.wait(condition, lambda: (6, f"waiting until {goal}"))

    def ended(self, instance):
        self.until(f"{instance} ends", lambda: self.hub.find(instance)["completedAt"])
        return self.hub.find(instance)

    def fail_after(self, charge):
        """The handler cannot refund this charge. It must still release the earlier reservation, and then fail."""
        steps = [{"kind": "reserve", "name": "seat"}, {"kind": "charge", "name": "card", **charge}, {"kind": "check", "name": "tax", "failures": 1}]
        self.start(self.root, "order", json.dumps({"case": self.root, "venue": "hall", "stages": [[it] for it in steps]}))
        self.ended(self.root)
        [handler] = self.named(HANDLER)
        assert "['charge']" in handler["failure"]["errorMessage"], handler
        assert list(effects_in(self.lines()).values()) == [["card"]]
        return handler["instanceId"]

    def omitted_input(self):
        self.fail_after({"size": 800_000})

    def failing_refund(self):
        self.change_world(broken=["refund"])
        handler = self.fail_after({})
        self.change_world(broken=[])
        self.hub.call("POST", handler, "/restart")
        assert self.ended(handler)["status"] == "completed"
        assert not effects_in(self.lines())

    def cancelled_transfers(self):
        assert self.audit_after_cancel_during("screen") == [50, 50]
        assert self.audit_after_cancel_during("debit") == [20, 80]

    def audit_after_cancel_during(self, step):
        request = json.dumps({"case": self.root, "source": f"{self.root}-ann", "target": f"{self.root}-bob", "amount": 30})
        self.change_world(hanging=[step])
        self.start(step, "transfer", request)
        self.until(f"{step} runs", lambda: [step] in self.lines())
        self.start(f"audit-{step}", "audit", request)
        self.hub.call("POST", step, "/cancel", {"graceMilliseconds": 0})
        self.ended(step)
        self.change_world(hanging=[])
        return json.loads(self.ended(f"audit-{step}")["output"])

    def send(self, number):
        self.hub.call("POST", self.root, "/events/go", {"input": str(number)})

    def charges(self):
        return [words[1] for words in self.lines() if words[0] == "charge"]

    def waits_for(self, kind):
        self.until(f"the instance waits for: {kind}", lambda: [it["kind"] for it in self.hub.call("GET", self.root, "/waiting")["items"]] == [kind])

    def deploy_and_roll_back(self):
        self.change_world(isNew=True)
        self.send(3)
        self.waits_for("rollback")
        self.change_world(isNew=False)

    def removed_step(self):
        self.change_world(isNew=False)
        self.start(self.root, "payout", json.dumps(self.root))
        self.waits_for("event")
        self.deploy_and_roll_back()
        assert (self.ended(self.root)["status"], self.charges()) == ("completed", ["payout"])

    def removed_pause(self):
        self.change_world(isNew=False)
        self.start(self.root, "inbox", json.dumps(self.root))
        for number in range(3):
            self.send(number)
            self.waits_for("timer")
        self.deploy_and_roll_back()
        self.hub.call("POST", self.root, "/steps/2/control", {"action": "fire"})
        self.until("all events are handled", lambda: self.charges() == ["0", "1", "2", "3"])
