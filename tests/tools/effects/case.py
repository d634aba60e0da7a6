"""Runs one random program under the actions of a random operator. Then the faults end, and everything must finish."""

import contextlib
import itertools
import json
import os
import random
import time

import programs
from checker import Checker, require
from hub import Refused
from retries import Retries

# A case fails if nothing happens for this many seconds. All its timers are much shorter.
STALL_SECONDS = 30
# The number of repairs after the end of the faults, and the number of rewinds after which the operator tries a reset.
REPAIRS_MAX = 15
REWINDS_MAX = 6


class Case:
    def __init__(self, seed, hub, folder, has_retries):
        self.random, self.hub, self.root = random.Random(seed), hub, f"p{seed}"
        self.statements = programs.generate(self.random, self.root, has_races=has_retries)
        self.checker = Checker(self.statements)
        self.log_path, self.world_path = (os.path.join(folder, self.root + it) for it in (".log", ".json"))
        self.activities = [it["name"] for it, _ in programs.walk(self.statements) if it["kind"] == "activity"]
        self.racers = list(programs.racers(self.statements))
        self.has_retries, self.retries = has_retries, Retries(self, random.Random(f"retries {seed}"))
        # The state of the user's systems and code. The workers read it in each turn and in each activity. A flaky one fails once.
        self.world = {"broken": [], "flaky": [], "hanging": [], "throwsAt": -1, "insertsAt": -1, "isSlow": False}
        self.activity_limit = None
        # The events that the root has accepted, and that no preview has dropped.
        self.accepted = set()
        self.event_count = 0
        # The hanging activities for which an operator has given up.
        self.given_up = set()
        self.repairs = []
        # A client that sends requests with keys. It has its own numbers, so that it does not change those of the operator.
        self.client_random = random.Random(f"client {seed}")
        # The path, the body and the first answer of each key.
        self.keyed = {}
        self.raised_names = set()
        # The number of the last event before an event has started the root again.
        self.earlier_events = 0

    def note(self, text):
        """Writes a line between those of the workers."""
        with open(self.log_path, "a") as log:
            log.write(f"> {text}\n")

    def lines(self):
        with open(self.log_path) as log:
            return [line.split() for line in log if line.endswith("\n")]

    def change_world(self, **changes):
        self.world.update(changes)
        self.note(f"world {changes}")
        with open(self.world_path + ".new", "w") as file:
            json.dump(self.world, file)
        os.replace(self.world_path + ".new", self.world_path)

    def wait(self, condition, describe):
        """Waits as long as something happens."""
        last, since = None, time.monotonic()
        polls = itertools.count(1)
        while not (result := condition()):
            # The state and the description cost requests, so most polls leave them out.
            if next(polls) % 10 == 0:
                if (state := self.state()) != last:
                    last, since = state, time.monotonic()
                if time.monotonic() - since >= self.stall_seconds:
                    require(False, *describe())
            time.sleep(0.1)
        return result

    def state(self):
        updates = [(it["executionId"], it["lastUpdatedAt"]) for it in self.hub.instances().values()]
        return os.path.getsize(self.log_path), updates

    def run(self):
        self.begin()
        for _ in range(self.random.randint(4, 12)):
            self.pause()
            self.act()
            self.act_as_client()
            self.note_late_rewinds()
        self.end_faults()
        self.finish()
        self.check_end()

    def begin(self):
        chance = self.random.random
        settings = {"on-nondeterminism": self.random.choice(["fail", "fail", "hold"])}
        settings["keep-completed"] = "1s" if chance() < 0.25 else "default"
        self.hub.send("PATCH", "/settings", settings)
        # The server tries a held turn again after pauses of up to a minute.
        self.stall_seconds = STALL_SECONDS + 60 * (settings["on-nondeterminism"] == "hold")
        self.has_root_limit = chance() < 0.4
        if self.has_root_limit:
            self.hub.send("PUT", "/limits/orchestration/root", {"concurrent": 1})
        if chance() < (0.5 if self.has_retries else 0.25):
            self.activity_limit = self.random.choice([1, 2])
            # A run that an operator has given up keeps its permit only for the grace period, so every run must be shorter.
            self.hub.send("PUT", "/limits/activity/s*", {"concurrent": self.activity_limit, "graceMilliseconds": 4000})
        self.note(f"settings {settings}, limit of the root: {self.has_root_limit}, of activities: {self.activity_limit}")
        broken = [it for it in self.activities if chance() < 0.2]
        hanging = [self.random.choice(self.activities)] if chance() < 0.15 else []
        self.change_world(broken=broken, hanging=hanging, isSlow=chance() < 0.4)
        if self.has_retries:
            self.retries.begin()
        self.start(self.root, "root", json.dumps({"case": self.root, "statements": self.statements}))

    def start(self, instance, name, text):
        replace = ["pending", "running", "suspended", "terminated"]
        self.hub.call("PUT", instance, body={"name": name, "input": text, "replace": replace})

    def pause(self):
        """Waits for the next line of a worker, for a quiet moment, or not at all. Meanwhile, events can arrive."""
        kind, end = self.random.choice(["line", "line", "quiet", "quiet", "none"]), time.monotonic() + 1.5
        size, since = os.path.getsize(self.log_path), time.monotonic()
        raises_event = self.random.random() < 0.4
        while kind != "none" and time.monotonic() < min(end, since + 0.5):
            time.sleep(0.02)
            if os.path.getsize(self.log_path) != size:
                if raises_event and self.lines()[-1][0] in ("done", "failed"):
                    time.sleep(0.05)
                    with contextlib.suppress(Refused):
                        self.raise_one(None)
                if kind == "line":
                    return time.sleep(self.random.random() * 0.1)
                size, since = os.path.getsize(self.log_path), time.monotonic()

    def act(self):
        instances = self.hub.instances()
        root = instances.get(self.root)
        if root is None:
            return
        children = sorted(instances.values(), key=lambda it: it["name"])
        children += [it for it in children if it is not root and not it["completedAt"]] * 3
        target = root if self.random.random() < (0.8 if root["completedAt"] else 0.45) else self.random.choice(children)
        actions = [self.deploy, self.deploy, self.mend_one, self.reset] + [self.retries.resend, self.reset] * self.has_retries
        if target["status"] == "failed":
            actions += [self.rewind] * 8 + [self.control_step]
        if target["completedAt"]:
            actions += [self.restart, self.reset, self.terminate_descendants]
        else:
            actions += [self.raise_one] * 4 + [self.suspend, self.terminate, self.control_step, self.control_step]
            actions += [self.replace, self.terminate] * 2 * (target is not root) + [self.resume] * 3 * (target["status"] == "suspended")
        action = self.random.choice(actions)
        self.note(f"{action.__name__} {target['name']} {target['instanceId']}, which is {target['status']}")
        try:
            action(target)
        except Refused as error:
            self.note(f"refused: {error}")

    def act_as_client(self):
        action = self.client_random.choice([self.call_entity, self.repeat_requests, self.start_by_event])
        self.note(action.__name__)
        action()

    def send_with_key(self, path, body):
        key = f"{self.root}-{len(self.keyed)}"
        answer = self.hub.send("POST", path, body, {"Idempotency-Key": key, "Prefer": "wait=0"})
        self.keyed[key] = path, body, answer
        return answer

    def call_entity(self):
        """Calls the entity that the program uses and locks."""
        name = f"client{len(self.keyed)}"
        self.checker.client_calls.add(name)
        self.send_with_key(f"/entities/@account@{self.root}/calls/{name}", {"input": {"case": self.root, "name": name, "time": 0}})

    def repeat_requests(self, wait=0):
        for key, (path, body, first) in self.keyed.items():
            answer = self.hub.send("POST", path, body, {"Idempotency-Key": key, "Prefer": f"wait={wait}"})
            is_waiting = bool(first) and first.get("status") == "waiting"
            require(is_waiting or answer == first, 1, f"{path} has answered {first}, and now {answer}")
            require(not (wait and is_waiting) or answer["status"] == "completed", 6, f"{path} has answered {answer}")
            self.keyed[key] = path, body, answer

    def start_options(self):
        return {"name": "root", "input": json.dumps({"case": self.root, "statements": self.statements})}

    def start_by_event(self):
        """Only a completed root may begin again. Retention can have purged it."""
        root = self.hub.find(self.root)
        if not root or not root["completedAt"]:
            return
        try:
            self.send_with_key(f"/orchestrations/{self.root}/events/hello", {"start": self.start_options()})
        except Refused as error:
            require(root["status"] != "completed", 3, str(error))
        else:
            require(root["status"] == "completed", 2, f"an event has started a root that was {root['status']}")
            self.begin_again(root)
            self.earlier_events = self.event_count

    def deploy(self, _):
        """Deploys code that throws or begins another step, or rolls the deploy back."""
        is_faulty = self.world["throwsAt"] >= 0 or self.world["insertsAt"] >= 0
        fault = {} if is_faulty else {self.random.choice(["throwsAt", "throwsAt", "insertsAt"]): self.random.choice([0, 0, 1, 2])}
        self.change_world(**{"throwsAt": -1, "insertsAt": -1, **fault})

    def mend_one(self, _):
        self.change_world(broken=self.world["broken"][1:])

    def suspend(self, target):
        self.hub.call("POST", target["instanceId"], "/suspend")

    def resume(self, target):
        self.hub.call("POST", target["instanceId"], "/resume")

    def awaited_events(self):
        """The events that the current generation of the root needs, and has not accepted."""
        root = self.hub.find(self.root)
        names = []
        for statement in json.loads(root["input"])["statements"] if root and not root["completedAt"] else []:
            if statement["kind"] == "continue":
                break
            if statement["kind"] == "event":
                names.append(f"go-{statement['calls'][0]['name']}")
        return [it for it in names if it not in self.accepted]

    def raise_one(self, _):
        for name in self.awaited_events()[-1:]:
            self.raise_event(name)

    def raise_event(self, name):
        self.event_count += 1
        path, body = f"/orchestrations/{self.root}/events/{name}", {"input": str(self.event_count)}
        kind = self.client_random.choice(["plain", "key", "start"])
        # The root cannot complete without the first event of a name, so this event begins no further run.
        if kind == "start" and name not in self.raised_names:
            body["start"] = self.start_options()
        self.raised_names.add(name)
        if kind == "plain":
            self.hub.send("POST", path, body)
        else:
            self.send_with_key(path, body)
        # The server also acknowledges an event that comes too late.
        root = self.hub.find(self.root)
        if root and not root["completedAt"]:
            self.note(f"accepted {name}")
            self.accepted.add(name)

    def terminate(self, target):
        instance = target["instanceId"]
        self.checker.is_family_cut = True
        self.hub.call("POST", instance, "/terminate", {"recursive": self.random.random() < 0.4})
        accepted = self.hub.find(instance)
        # The retry policy of a parent can start another child under the same id.
        if accepted is None or accepted["createdAt"] != target["createdAt"]:
            return

        def is_over():
            now = self.hub.find(instance)
            return [now] if now is None or now["completedAt"] or now["createdAt"] != target["createdAt"] else None

        [ended] = self.wait(is_over, lambda: (2, f"{instance} was terminated, but does not end"))
        events = self.hub.events(instance)
        is_same = ended and ended["createdAt"] == target["createdAt"] and self.hub.executions(instance)[-1:] == [ended["executionId"]]
        if is_same and (not accepted["completedAt"] or any("executionTerminated" in it for it in events)):
            self.checker.check_termination(instance, ended["status"], events)

    def terminate_descendants(self, target):
        self.checker.is_family_cut = True
        self.hub.call("POST", target["instanceId"], "/terminate", {"recursive": True})

    def begin_again(self, target):
        self.checker.is_family_cut = True
        self.checker.announce(target["name"])
        if target["instanceId"] == self.root:
            self.accepted.clear()

    def restart(self, target):
        self.begin_again(target)
        self.hub.call("POST", target["instanceId"], "/restart")

    def replace(self, target):
        self.begin_again(target)
        self.start(target["instanceId"], target["name"], self.hub.call("GET", target["instanceId"])["input"])

    def control_step(self, target):
        steps = [it for it in self.hub.steps(target["instanceId"]) if it["kind"] in ("activity", "timer")]
        # The activities of earlier executions have turn 0, and their numbers can move before the command arrives.
        steps = [it for it in steps if not (it.get("isUnawaited") and it["turn"] == 0)]
        steps = [it for it in steps if it["state"] == "open"] or [it for it in steps if it["state"] == "failed"][-1:]
        if not steps:
            return
        step = self.random.choice(steps)
        action = "fire" if step["kind"] == "timer" else self.random.choice(["resend", "complete", "fail"])
        self.note(f"{action} {step['name']}")
        self.checker.announce(step["name"])
        self.retries.touch(step["name"])
        if action == "complete":
            self.checker.completed_by_operator.add(step["name"])

        def control():
            body = {"action": action, "executionId": target["executionId"], **({"result": "0"} if action == "complete" else {})}
            self.hub.call("POST", target["instanceId"], f"/steps/{step['number']}/control", body)

        # Completing a step of a failed instance is a rewind, unless the step is unawaited.
        if action == "complete" and not step.get("isUnawaited") and self.hub.call("GET", target["instanceId"])["status"] == "failed":
            self.repair(target, {"repeatFailed": True}, control)
        elif action == "complete":
            self.complete_unless_failed(target, control)
        else:
            control()
        if step["state"] == "open" and step["worker"] and step["name"] in self.world["hanging"] and not self.given_up:
            self.given_up.add(step["name"])

    def complete_unless_failed(self, target, control):
        """The instance can fail just before the command, which then rewinds it."""
        self.repairs.append((target, self.hub.executions(target["instanceId"])))
        control()

    def rewind(self, target):
        if self.random.random() < 0.7:
            self.change_world(broken=self.world["broken"][self.random.randint(0, 9) :], throwsAt=-1, insertsAt=-1)
        self.repair(target, {name: True for name in ("repeatFailed", "shiftTimers") if self.random.random() < 0.2})

    def reset(self, target):
        steps = self.hub.steps(target["instanceId"])
        if not steps:
            return
        step = self.random.choice([*steps, *(it for it in steps if it["kind"] == "child")])
        options = {"to": str(step["number"])}
        events = [it["name"] for it in steps[step["number"] :] if it["name"].startswith("go-")]
        if events and self.random.random() < 0.3:
            options["dropEvents"] = [self.random.choice(events)]
        self.repair(target, options)

    def repair(self, target, options, execute=None):
        """Rewinds or resets an instance, and tells the checker what the preview has said."""
        instance, before = target["instanceId"], self.hub.instances()
        running = [(it, self.hub.executions(it["instanceId"])) for it in before.values() if not it["completedAt"]]
        query = {name: ",".join(value) if name == "dropEvents" else str(value).lower() for name, value in options.items()}
        preview = self.hub.call("GET", instance, "/preview", **query)
        self.note(f"preview {options}: {preview['refusal'] or [it['text'] for it in preview['steps']]}")
        if preview["refusal"]:
            self.checker.check_refusal(preview["refusal"])
            raise Refused(409, preview["refusal"])
        # The successor of a forgotten child may have replaced its descendants, because they have the same ids.
        is_forgotten = instance != self.root and self.checker.is_orphan(target, self.hub.instances())
        is_reset = "to" in options or "toEnd" in options
        if not is_reset and not is_forgotten:
            self.checker.check_rewind(preview, before)
        self.checker.is_family_cut |= instance != self.root or any(it["effect"] == "startsAgain" for it in preview["steps"])
        self.checker.accept_preview(preview)
        self.retries.accept_preview(preview)
        self.repairs += [it for it in running if it[0]["instanceId"] != instance]

        def send():
            if execute:
                execute()
            elif is_reset:
                self.hub.call("POST", instance, "/reset", {**options, "revision": preview["revision"]})
            else:
                self.hub.call("POST", instance, "/rewind", options)

        if instance == self.root and self.has_root_limit and all(it["completedAt"] for it in before.values()):
            self.repair_behind_limit(preview, send)
        else:
            send()
        self.accepted -= {it["name"] for it in preview["steps"] if it["effect"] == "dropped"}
        self.checker.check_descendants(preview, before, self.hub.instances())

    def repair_behind_limit(self, preview, send):
        """Repairs the root while another instance has the only permit."""
        blocker = f"{self.root}-blocker"
        waits = [{"kind": "block", "calls": []}]
        self.hub.call("PUT", blocker, body={"name": "root", "input": json.dumps({"case": None, "statements": waits})})
        self.wait(lambda: self.hub.find(blocker)["status"] == "running", lambda: (6, "the ended root has kept its permit"))
        try:
            known = len(self.lines())
            send()
            time.sleep(0.6)
            failed = {it["name"] for it in preview["steps"] if it["effect"] == "repeats"}
            begun = {words[1] for words in self.lines()[known:] if words[0] == "begin"}
            require(not begun & failed, 5, f"{begun} has run, although another root has the only permit")
        finally:
            self.hub.call("POST", blocker, "/terminate")
            self.wait(lambda: self.hub.find(blocker)["completedAt"], lambda: (2, "a termination does not end its instance"))
            self.hub.call("DELETE", blocker)

    def note_late_rewinds(self):
        """A child that fails between the preview and the rewind of its parent is rewound too. No preview can list its steps."""
        for repair in list(self.repairs):
            instance, executions = repair
            if len(self.hub.executions(instance["instanceId"])) > len(executions):
                self.repairs.remove(repair)
                self.checker.announce(instance["name"])
                self.retries.accept_late_rewind(instance["name"])

    def end_faults(self):
        self.change_world(broken=[], hanging=sorted(self.given_up), throwsAt=-1, insertsAt=-1, isSlow=False)

    def finish(self):
        """Does what the manual prescribes until all instances have ended, and the root has not failed."""
        for attempt in range(REPAIRS_MAX):
            [instances] = self.wait(self.keep_going, self.describe_stall)
            self.note_late_rewinds()
            root = instances.get(self.root)
            if root is None or root["status"] != "failed":
                return
            failure = self.hub.call("GET", self.root)["failure"]
            self.note(f"the root has failed: {failure['errorType']} {failure['errorMessage'][:300]!r}")
            if attempt == REWINDS_MAX or any(self.has_run_wrong_code(it) for it in instances):
                self.repair(root, {"to": "0"})
                continue
            try:
                self.rewind_as_advised(root)
            except Refused as error:
                require(error.status != 400 and "not in a failed state" not in str(error), 6, str(error))
                self.repair(root, {"to": "0"})
        require(False, 6, f"the root still fails after {REPAIRS_MAX} repairs")

    def rewind_as_advised(self, root):
        steps = self.hub.call("GET", self.root, "/preview")["steps"]
        self.repair(root, {"repeatFailed": True} if any(it["effect"] == "staysFailed" for it in steps) else {})

    def has_run_wrong_code(self, instance):
        return any(it["name"] == "wrong" for it in self.hub.steps(instance))

    def keep_going(self):
        """Resumes, and raises the missing events. When all instances have ended, returns a list with them."""
        instances = self.hub.instances()
        try:
            for instance in (it for it in instances.values() if it["status"] == "suspended"):
                self.resume(instance)
            for name in self.awaited_events():
                self.raise_event(name)
            for instance in self.hub.read_all("/orchestrations", q="held:yes"):
                if self.has_run_wrong_code(instance["instanceId"]):
                    self.note(f"{instance['instanceId']} is held after the rollback")
                    self.repair(instance, {"to": "0"})
        except Refused as error:
            self.note(f"refused: {error}")
        # A list reads one partition after the other, and a start can be on its way.
        if all(it["completedAt"] for it in instances.values()):
            time.sleep(0.2)
            if self.hub.instances() == instances:
                return [instances]

    def describe_stall(self):
        for instance in (it for it in self.hub.instances().values() if not it["completedAt"]):
            reasons = [it["text"] for it in self.hub.call("GET", instance["instanceId"], "/waiting")["items"]]
            if instance["instanceId"] == self.root and "event" in str(reasons) and "child" not in str(reasons):
                return 3, f"the root waits for an event, although it has accepted {sorted(self.accepted)}"
            if instance["instanceId"] == self.root:
                return 6, f"the root does not end: {reasons}"
        return 6, "a descendant does not end"

    def is_free(self):
        has_permits = any(it["running"] for it in self.hub.send("GET", "/limits")["items"])
        return not has_permits and not any(it["lockedBy"] for it in self.hub.read_all("/entities"))

    def check_end(self):
        root = self.hub.find(self.root)
        if root is None or root["status"] == "completed":
            missing = self.checker.missing_runs
            self.wait(lambda: not missing(self.lines()), lambda: (1, f"the root has completed without {missing(self.lines())}"))
        self.change_world(hanging=[])
        self.wait(self.is_free, lambda: (6, "a permit or a lock is left"))
        self.repeat_requests(wait=STALL_SECONDS)
        self.note_late_rewinds()
        if self.has_retries:
            self.retries.check_end()
        self.checker.check_runs(self.lines())
        for instance in self.hub.instances():
            self.checker.check_history(instance, self.hub.events(instance))
        self.checker.check_repeated_events(self.hub.events(self.root), self.earlier_events)
        if self.activity_limit:
            self.checker.check_activity_limit(self.lines(), self.activity_limit)

    def clean_up(self):
        """Leaves the task hub empty for the next case."""
        self.retries.stop_watching()
        self.change_world(broken=[], hanging=[], throwsAt=-1, insertsAt=-1, isSlow=False)
        for limit in self.hub.send("GET", "/limits")["items"]:
            path = f"/limits/{limit['kind']}/{limit['name']}"
            # Lifting a limit keeps this rule.
            if limit["settings"].get("once"):
                self.hub.send("PUT", path, {"once": False})
            self.hub.send("DELETE", path)
            if limit["isPaused"]:
                self.hub.send("POST", f"{path}/resume")
        while instances := self.hub.instances():
            for instance in instances.values():
                try:
                    if instance["completedAt"]:
                        self.hub.call("DELETE", instance["instanceId"])
                    else:
                        self.hub.call("POST", instance["instanceId"], "/terminate")
                except Refused:
                    time.sleep(0.05)

    def report(self):
        lines = (" ".join(words) for words in self.lines() if words[0] != "end" and (words[0] != "begin" or self.has_retries))
        return "\n".join(["The program:", *programs.show(self.statements), "The actions (>) and their effects:", *lines])
