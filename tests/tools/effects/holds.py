"""Runs the other random programs in a task hub that holds bugs and keeps generations. Their operators also take terminations back.

The checks of these programs stay as they are, because a hold must change no effect.
"""

import random
import time

from case import STALL_SECONDS, Case
from checker import require
from hub import Refused
from ledger import HANDLER, LedgerCase
from ledger_family import FamilyCase
from ledger_repairs import RepairCase

# The share of the places in ledger_worker.py that have a bug.
BUG_RATE = 0.1


class WithHolds:
    def run(self):
        # With its own numbers, this choice leaves the seed its program.
        kept_count = random.Random(self.root).randint(0, 2)
        self.hub.send("PATCH", "/settings", {"hold-on": "bugs", "keep-generations": str(kept_count)})
        self.world["bugRate"] = BUG_RATE
        super().run()
        self.check_failures()

    def check_failures(self):
        """The workers throw these two types only for a bug."""
        for key in (key for key, it in self.hub.instances().items() if it["status"] == "failed"):
            failure = (self.hub.find(key) or {}).get("failure") or {}
            require(not failure.get("errorType", "").endswith(("KeyError", "TypeError")), 6, f"a bug has failed {key}: {failure}")


class HeldCase(WithHolds, Case):
    def begin(self):
        super().begin()
        self.stall_seconds = STALL_SECONDS + 60

    def act(self):
        self.check_failures()
        if self.hub.read_all("/orchestrations", q="held:yes"):
            self.note("held")
        try:
            self.random.choice([self.deploy_bug, self.terminate_by_mistake, self.take_back, *[super().act] * 3])()
        except Refused as error:
            self.note(f"refused: {error}")

    def deploy_bug(self):
        self.change_world(throwsAt=self.random.choice([0, 0, 1, 2]), insertsAt=-1)

    def pick(self, is_wanted):
        instances = [it for it in self.hub.instances().values() if is_wanted(it)]
        roots = [it for it in instances if it["instanceId"] == self.root]
        return self.random.choice(sorted(instances, key=lambda it: it["name"]) + roots * 3) if instances else None

    def terminate_by_mistake(self):
        if target := self.pick(lambda it: not it["completedAt"]):
            self.note(f"terminate {target['instanceId']}")
            self.terminate(target)
            self.take_back()

    def take_back(self):
        if target := self.pick(lambda it: it["status"] == "terminated"):
            self.repair(target, {"toEnd": True})
            self.note(f"taken_back {target['instanceId']}")


class HeldLedgerCase(WithHolds, LedgerCase):
    def rewind(self, target):
        """The operator tries each terminated instance, even if it was cancelled or compensated."""
        if target["status"] != "terminated" or target["name"] == HANDLER:
            return super().rewind(target)
        self.note(f"try_take_back {target['instanceId']}")
        self.hub.call("POST", target["instanceId"], "/reset", {"toEnd": True})
        self.note(f"taken_back {target['instanceId']}")
        return True


class HeldRepairCase(WithHolds, RepairCase):
    def begin(self):
        super().begin()
        if self.random.random() < 0.6:
            time.sleep(self.random.random() * 0.5)
            self.post("terminate", self.root, "terminate", {"recursive": self.random.random() < 0.5})
            self.wait(self.is_at_rest, lambda: (6, "an instance does not end"))
            self.rewind_order()

    def rewind_order(self):
        if (self.hub.find(self.root) or {}).get("status") == "terminated":
            self.post("take_back", self.root, "reset", {"toEnd": True})
        else:
            super().rewind_order()


class HeldFamilyCase(WithHolds, FamilyCase):
    """Its operator takes no termination back, because family_checker.py expects each one to be final."""
