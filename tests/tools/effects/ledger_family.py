"""Runs one random order with children, and an operator who knows only one command: the repair of a family.

For example, an outage fails two of three children, and the refund of one. The operator repairs too early, gets interrupted, and repairs
again. Meanwhile, a colleague terminates the third child. Once the faults have ended, the order must be shipped with each step in effect
once, or the server must give a reason for each part that it leaves. family_checker.py tests these reasons.

Each second program begins with a plot, which leads to certain rows of the table whatever the timing is.
"""

import contextlib
import json
import time
from concurrent.futures import ThreadPoolExecutor

from case import STALL_SECONDS
from checker import require
from family_checker import STOP_REASON, FamilyChecker
from family_programs import Programs, names_in, steps_of, tree_of
from hub import Refused
from ledger import HANDLER, LedgerCase, effective_keys
from ledger_repairs import JOB_DELAY_SECONDS

RULES = ["on-cancel:insured", "on-failure:insured"]
CHANGES = ("continues", "startsOver", "handlerRunsAgain")
# The number of commands after the end of the faults, and the number of passes of one command that change something.
COMMANDS_MAX = 4
PASSES_MAX = 20
# What the programs with a plot must have shown. A reason counts only when the checker has confirmed it.
# The other programs do not count: with a lucky timing, they would hide that a plot no longer leads to its row.
IMPORTANT = [
    *("family_shipped", "family_left", "running_parent_continues", "refused_purge_of_due_child"),
    *(f"treatment_{it}" for it in (*CHANGES, "waits", "continuesAfterChildren")),
    *(f"true_{it}" for it in ("isUndone", "stays", "staysWithChildren", "failedAgain", "handlerFailedAgain", "compensated", "waived")),
    *(f"true_{it}" for it in ("completedChild", "unsafeChild", "missing", "parentWentOn", "parentCompleted", "parentStays")),
]


class FamilyCase(LedgerCase):
    def __init__(self, seed, hub, folder, has_retries):
        super().__init__(f"{seed}f", hub, folder, has_retries)
        self.number, self.programs = seed // 2, Programs(self.random)
        self.has_plot = self.number % 2 == 0
        self.is_approved, self.approved_executions = False, set()
        self.last_summary = None

    def run(self):
        self.set_up()
        if self.has_plot:
            PLOTS[self.number // 2 % len(PLOTS)](self)
        else:
            self.start_order(self.programs.random_order(), self.random_fault())
        # A job waits before it begins, so few programs have one.
        if self.number % 40 == 1:
            self.run_job()
        for _ in range(self.random.randint(0, 2) + self.number % 2):
            self.act()
        self.finish()
        self.wait(self.is_free, lambda: (6, "a permit is left"))

    def set_up(self):
        self.stall_seconds = STALL_SECONDS + 60 * self.hub.has_kills
        self.stopping_since = {}
        self.change_world()
        marks = {f"undoes:{rule}": "yes" for rule in RULES}
        self.hub.send("PATCH", "/settings", {**dict.fromkeys(RULES, HANDLER), **marks, "on-nondeterminism": "hold"})
        if self.has_retries:
            self.hub.send("PUT", "/limits/activity/*", {"retryForMilliseconds": -1, "retryExcept": ["declined", "refund is down"]})

    def start_order(self, order, fault=None):
        self.order, self.checker = order, FamilyChecker(self, order)
        self.top = self.id_of(order)
        self.note(f"family {json.dumps(order)}")
        self.set_fault(fault)
        self.hub.call("PUT", self.top, body={"name": order["kind"], "input": json.dumps({**order, "case": self.root, "parentRun": None})})

    def id_of(self, part):
        return f"{self.root}-{part['name']}"

    def random_fault(self):
        return self.random.choice(["deploy", "outage", "lost answers", None, None])

    def set_fault(self, fault):
        """A bad deploy fails a handler before its first step, and an outage after it. The inspections fail in any case."""
        broken = {"deploy": ["handler"], "outage": ["refund"]}.get(fault, [])
        self.change_world(broken=["inspect", "glitch", *broken], flaky=["charge"] * (fault == "lost answers"))

    def end_faults(self):
        self.change_world(broken=[], flaky=[])

    # The plots.

    def running_parent(self):
        leaf = self.programs.leaf
        self.start_order(self.programs.fan_out(leaf("uninsured", "inspect"), leaf("uninsured", "approval")))
        self.rest()
        self.repair_and_review()

    def failed_refunds(self):
        self.start_order(self.programs.fan_out(self.programs.leaf("insured", "inspect", isRetried=self.random.random() < 0.5)), "outage")
        self.settle()
        self.repair_and_review()
        self.set_fault(None)
        self.repair_and_review(starts_over=False)

    def refunded_sibling(self):
        leaf = self.programs.leaf
        self.start_order(self.programs.part("insured", [[leaf("uninsured"), leaf("insured", "inspect")]], "all"))
        self.settle()
        self.repair_and_review()

    def terminated_child(self):
        child = self.programs.leaf(self.random.choice(["insured", "uninsured"]), "approval")
        self.start_order(self.programs.part("insured", [[self.programs.step("charge")], [child]]))
        self.stop_when_started(child)

    def terminated_parent(self):
        failing, waiting = (self.programs.leaf("uninsured", it) for it in ("inspect", "approval"))
        parent = self.programs.part("uninsured", [[failing, waiting]], "all")
        self.start_order(self.programs.fan_out(parent))
        self.wait_for(failing, "failed")
        self.stop_when_started(parent)

    def compensation(self):
        self.start_order(self.programs.fan_out(self.programs.leaf("uninsured", "inspect", compensates=True)))
        self.settle()
        self.repair_and_review()

    def optional_child(self):
        child = self.programs.leaf("uninsured", "inspect", isOptional=True)
        self.start_order(self.programs.part("uninsured", [[child], [self.programs.step("inspect")]]))
        self.settle()
        self.repair_and_review()
        self.end_faults()
        self.repair_and_review()

    def purged_child(self):
        child = self.programs.leaf("uninsured", "inspect")
        self.start_order(self.programs.fan_out(child))
        self.purge(child)

    def waived_handler(self):
        child = self.programs.leaf("insured", "inspect")
        self.start_order(self.programs.fan_out(child), self.random.choice(["deploy", "outage"]))
        self.purge(child)
        self.waive(child)
        self.repair_and_review()

    def cancelled_sibling(self):
        """The order fails at once, which cancels the other child. Both are undone, so all can start over."""
        leaf = self.programs.leaf
        children = [leaf("insured", "inspect"), leaf(self.random.choice(["insured", "uninsured"]), "approval")]
        self.start_order(self.programs.part("insured", [children], "first"), "outage")
        self.settle()

    def parent_terminated_alone(self):
        """The termination does not reach the failed child, which stays only because of its parent."""
        failing = self.programs.leaf("uninsured", "inspect")
        parent = self.programs.part("uninsured", [[failing, self.programs.step("approval")]], "all")
        self.start_order(self.programs.fan_out(parent))
        self.wait_for(failing, "failed")
        self.send_stop(parent, "/terminate", {"output": STOP_REASON, "recursive": False})
        self.settle()
        self.repair_and_review()

    def slow_refund(self):
        """The order has failed without waiting for the refund of a child. The repair must wait for it, however long it takes."""
        children = [self.programs.leaf(it, "inspect") for it in ("insured", "uninsured")]
        self.start_order(self.programs.part("uninsured", [children], "first"), "outage")
        self.settle()
        self.hub.send("POST", "/limits/activity/refund/pause")
        self.end_faults()
        options = {"startOver": True}
        for _ in range(2):
            self.make_pass(self.top, options)
        self.hub.send("POST", "/limits/activity/refund/resume")
        self.repair_and_review()

    def wait_for(self, part, status):
        instance = self.id_of(part)
        self.wait(lambda: self.poll().get(instance, {}).get("status") == status, lambda: (6, f"{instance} is never {status}"))

    def stop_when_started(self, part):
        self.wait_for(part, "running")
        self.stop_part(part)
        self.settle()
        self.repair_and_review()

    # The waits.

    def poll(self):
        """Returns the instances, and keeps the active ones going."""
        instances = self.hub.instances()
        active = {key: it for key, it in instances.items() if not it["completedAt"]}
        if active and self.has_retries:
            self.resend()
        if self.hub.has_kills:
            for instance in active:
                self.end_long_grace(self.hub.find(instance) or {})
        for part in tree_of(self.order):
            instance = active.get(self.id_of(part))
            needs_event = instance and any(it["kind"] == "approval" for it in steps_of(part))
            if self.is_approved and needs_event and instance["executionId"] not in self.approved_executions:
                with contextlib.suppress(Refused):
                    self.hub.call("POST", instance["instanceId"], "/events/approval")
                    self.approved_executions.add(instance["executionId"])
        return instances

    def note_ended_grace(self, instance):
        """This request is a cancellation, also for an instance that has failed."""
        super().note_ended_grace(instance)
        self.checker.stopped.add(instance)

    def is_at_rest(self):
        """Whether all instances have ended, apart from those that may wait for an approval or for an unfinished compensation."""
        waiting = [] if self.is_approved else [self.id_of(it) for it in tree_of(self.order) if names_in(it, ["approval"])]
        instances = self.poll()
        waiting += self.waiting_parents(instances)
        if all(it["completedAt"] or key in waiting for key, it in instances.items()):
            # A list reads one partition after the other, and a start can be on its way.
            time.sleep(0.1)
            return self.hub.instances() == instances

    def rest(self):
        self.wait(self.is_at_rest, lambda: (6, "an instance does not end"))

    def settle(self):
        self.is_approved = True
        self.rest()

    # The operator.

    def act(self):
        if self.random.random() < 0.7:
            self.rest()
        else:
            time.sleep(self.random.random() * 0.4)
        if self.random.random() < 0.3:
            self.set_fault(self.random_fault())
        if self.random.random() < 0.25:
            action = self.random.choice([self.stop_part] * 3 + [self.purge, self.waive, self.terminate_handler])
            action(self.random.choice(tree_of(self.order)[1:]))
        else:
            self.random.choice([self.repair_and_review, self.repair_any, self.repair_any, self.interrupt, self.repair_at_same_time])()

    def make_pass(self, target, options):
        """Makes one pass, and stores its attempt in `options`."""
        instances = self.hub.instances()
        self.checker.note_stopped(instances)
        report = self.hub.call("POST", target, "/repair", options)
        options["attempt"] = report["attempt"]
        groups = [(it["treatment"], it["reason"], it["instanceIds"]) for it in report["groups"]]
        # A line for each pass would hide a stall.
        if (summary := (target, dict(options), groups)) != self.last_summary:
            self.last_summary = summary
            self.note(f"pass {summary}")
            for treatment, _, ids in groups:
                self.note(f"treatment_{treatment}")
                if treatment == "continues" and any(instances.get(it, {}).get("status") == "running" for it in ids):
                    self.note("running_parent_continues")
        return report

    def command(self, target, options):
        """Makes passes as `durahub instance repair` does. Returns those that have changed something."""
        passes = []

        def is_done():
            self.poll()
            report = self.make_pass(target, options)
            passes.extend([report] * bool(report["changes"]))
            require(len(passes) <= PASSES_MAX, 6, f"one attempt has changed {target} in {len(passes)} passes")
            return not report["isWaiting"]

        self.wait(is_done, lambda: (6, f"the repair of {target} waits for ever"))
        return passes

    def random_target(self):
        """Returns the order, a child or a handler."""
        return self.random.choice([self.top, self.random.choice(sorted(self.hub.instances()))])

    def random_options(self):
        return {"startOver": self.random.random() < 0.75, "repeatFailed": self.random.random() < 0.2}

    def repair_any(self):
        target = self.random_target()
        self.note(f"repair_{'order' if target == self.top else 'other'} {target}")
        self.command(target, self.random_options())

    def interrupt(self):
        self.note("interrupted_repair")
        self.make_pass(self.random_target(), self.random_options())

    def repair_at_same_time(self):
        """Two operators repair, or one request is sent twice."""
        first = self.random_target(), self.random_options()
        first[1]["attempt"] = self.hub.call("GET", first[0], "/repair")["attempt"]
        second = self.random.choice([first, (self.random_target(), self.random_options())])
        self.note("repairs_at_same_time")
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda it: self.command(*it), [first, second]))

    def run_job(self):
        self.rest()
        query = self.random.choice(["status:failed", "name:*insured status:failed", "status:failed root:no"])
        self.note(f"job_repair {query}")
        number = self.hub.send("POST", "/jobs", {"action": "repair", "q": query, "startOver": True})["number"]
        time.sleep(JOB_DELAY_SECONDS)
        self.wait(lambda: self.hub.send("GET", f"/jobs/{number}")["endedAt"], lambda: (6, "a job does not end"))

    def repair_and_review(self, starts_over=True):
        """Continues one attempt until it has nothing more to do, and checks what it leaves. Returns the treatments of its changes."""
        options, before, passes = {"startOver": starts_over}, self.hub.instances(), []
        while True:
            passes += self.command(self.top, options)
            self.rest()
            instances = self.hub.instances()
            report = self.make_pass(self.top, options)
            passes += [report] * bool(report["changes"])
            require(len(passes) <= PASSES_MAX, 6, f"one attempt has changed the order in {len(passes)} passes")
            if not report["changes"] and not report["isWaiting"]:
                self.checker.read(instances)
                if self.hub.instances() == instances:
                    self.checker.check_reasons(report, before, starts_over)
                    return {group["treatment"] for it in passes for group in it["groups"] if group["treatment"] in CHANGES}

    def finish(self):
        """A handler that cannot know all steps fails each time, so the last command may still run handlers."""
        self.rest()
        self.end_faults()
        if not self.is_approved:
            self.command(self.top, {"startOver": True})
        self.settle()
        for _ in range(COMMANDS_MAX):
            if self.repair_and_review() <= {"handlerRunsAgain"}:
                return self.checker.check_end()
        require(False, 6, f"the order still goes on and fails after {COMMANDS_MAX} repairs without a fault")

    # The colleagues of the operator.

    def stop_part(self, part):
        cancel = "/cancel", {"reason": STOP_REASON, "graceMilliseconds": self.random.choice([0, 3_600_000])}
        terminate = "/terminate", {"output": STOP_REASON, "recursive": self.random.random() < 0.5}
        self.send_stop(part, *self.random.choice([cancel, terminate]))

    def send_stop(self, part, path, body):
        instance = self.id_of(part)
        self.checker.stopped.add(instance)
        before = self.hub.find(instance)
        with contextlib.suppress(Refused):
            self.hub.call("POST", instance, path, body)
            self.checker.note_stopped_failure(before, self.hub.find(instance))
            self.note(f"stop_part {instance} {path} {body}")

    def terminate_handler(self, _):
        for handler in [key for key, it in self.hub.instances().items() if it["name"] == HANDLER and not it["completedAt"]][:1]:
            self.checker.stopped.add(handler)
            self.hub.call("POST", handler, "/terminate")
            self.note(f"terminate_handler {handler}")

    def settle_and_read(self):
        self.settle()
        self.checker.read(self.hub.instances())

    def purge(self, part):
        self.settle_and_read()
        instance = self.id_of(part)
        if self.checker.status(part) != "failed" or len(tree_of(part)) > 1:
            return
        is_due = self.checker.is_due(part)
        try:
            self.hub.call("DELETE", instance)
        except Refused as error:
            require(is_due and error.status == 409, 10, f"{instance} cannot be purged: {error}")
            self.note(f"refused_purge_of_due_child {instance}")
        else:
            require(not is_due, 10, f"{instance} was purged, although its undoing is due")
            self.checker.purged.add(instance)
            self.note(f"purge_child {instance}")

    def waive(self, part):
        """The colleague first undoes the steps by hand."""
        self.settle_and_read()
        if not self.checker.is_due(part):
            return
        steps = names_in(part, ["reserve", "charge"])
        with open(self.log_path, "a") as log:
            log.writelines(f"refund {' '.join(key)}\n" for key in effective_keys(self.lines()) if key.step in steps)
        handler = self.checker.handler(part)["instanceId"]
        self.hub.call("POST", handler, "/waive")
        self.checker.waived.add(handler)
        self.note(f"waive {handler}")

    def clean_up(self):
        self.hub.send("PATCH", "/settings", dict.fromkeys(RULES, "default"))
        super().clean_up()

    def report(self):
        lines = [super().report()]
        for key, instance in self.hub.instances().items():
            lines.append(f"{key} is {instance['status']}")
            for step in self.hub.steps(key):
                lines.append(f"    turn {step['turn']}: {step['instanceId'] or step['name']} is {step['state']} {step['errorType'] or ''}")
        return "\n".join(lines)


PLOTS = [
    FamilyCase.running_parent,
    FamilyCase.failed_refunds,
    FamilyCase.refunded_sibling,
    FamilyCase.terminated_child,
    FamilyCase.terminated_parent,
    FamilyCase.compensation,
    FamilyCase.optional_child,
    FamilyCase.purged_child,
    FamilyCase.waived_handler,
    FamilyCase.cancelled_sibling,
    FamilyCase.parent_terminated_alone,
    FamilyCase.slow_refund,
]


def never_seen(plots):
    """Returns the important things that no plot has shown. `plots` has the actions of each program with a plot.

    A run must be long enough to have each plot twice. A shorter one needs none of these things.
    """
    seen = set().union(*plots)
    return [it for it in IMPORTANT if it not in seen] if len(plots) >= 2 * len(PLOTS) else []
