"""Runs one random subscription under deploys with bugs, events with wrong data, and wrong terminations.

For example, a deploy holds a child in the middle of its critical section. The customer sends three events, and a colleague terminates
the whole family. The operator fixes the bug, and takes the termination back. At the end, each event must have counted once, and only
the steps that a preview has listed may have run twice. subscription_checker.py and kept_generations.py have the checks.

Each case begins with a plot, so that even a short run has each of these accidents.
"""

import contextlib
import itertools
import json
import time

from case import STALL_SECONDS, Case
from checker import require
from hub import Refused
from kept_generations import KeptGenerations
from ledger_repairs import JOB_DELAY_SECONDS
from subscription_checker import SubscriptionChecker
from subscription_programs import Generator, all_steps, places

HANDLER = "close_account"
RULES = ["on-failure:subscription", "on-failure:subscription_part"]
RETENTIONS = ["keep-completed", "keep-terminated"]


class SubscriptionCase(Case):
    # Each event carries this text.
    padding = ""

    def __init__(self, seed, hub, directory, has_retries):
        super().__init__(f"{seed}s", hub, directory, has_retries)
        self.seed, self.numbers = seed, itertools.count()
        self.generator = Generator(self.random)
        self.plans = self.generator.plans()
        self.checker, self.kept = SubscriptionChecker(self), KeptGenerations(self)
        self.has_handler = self.has_last_event = False
        # The server tries a held turn again after a backoff of up to a minute.
        self.stall_seconds = STALL_SECONDS + 60

    def run(self):
        self.begin()
        self.act_for_a_while()
        self.finish()

    def begin(self):
        chance, choice = self.random.random, self.random.choice
        self.change_world(bugs=[], serverRetries=self.has_retries)
        settings = {"hold-on": choice(["bugs", "KeyError"])}
        if chance() < 0.25:
            rule, self.has_handler = choice(RULES), True
            # A compensation would wait five minutes for an activity that a killed node has lost.
            undoes = chance() < 0.5 and not self.hub.has_kills
            settings |= {rule: HANDLER, f"undoes:{rule}": "yes" if undoes else "no"}
        self.set(settings)
        self.keep(0, choice([0, 1, 2, 3, 3, 20]))
        if chance() < 0.3:
            self.hub.send("PUT", "/limits/orchestration/subscription", {"concurrent": 1})
        if self.has_retries:
            self.hub.send("PUT", "/limits/activity/*", {"retryForMilliseconds": -1})
        plots = [self.terminated_in_backoff, self.held_by_bug, self.held_by_event, self.compensated_child]
        plots += [self.terminated_while_held, self.terminated_by_mistake, self.terminated_by_mistake]
        # A job waits before it begins, so few programs have one.
        (self.terminated_by_job if self.seed % 20 == 19 else plots[self.seed % len(plots)])()

    def set(self, settings):
        self.note(f"settings {settings}")
        self.hub.send("PATCH", "/settings", settings)

    def keep(self, generation, count):
        self.set({"keep-generations": str(count)})
        self.kept.settings.append((generation, count))

    def start_subscription(self):
        self.note(f"start {json.dumps(self.plans)}")
        data = {"case": self.root, "plans": self.plans, "generation": 0, "receipts": {}, "events": []}
        self.hub.call("PUT", self.root, body={"name": "subscription", "input": json.dumps(data), "replace": ["completed"]})

    def until(self, goal, condition):
        return self.wait(condition, lambda: (6, f"waiting until {goal}"))

    def family(self):
        return {key: it for key, it in self.hub.instances().items() if it["name"].startswith("subscription")}

    def held(self):
        return [it["instanceId"] for it in self.hub.read_all("/orchestrations", q="held:yes")]

    def generation(self):
        return json.loads(self.hub.find(self.root)["input"])["generation"]

    # The plots.

    def held_by_bug(self):
        self.start_subscription()
        first_plan = [it for it in places(self.plans[:1]) if it not in ("compensation", "handler")]
        self.change_world(bugs=[self.random.choice(first_plan)])
        self.send_events()
        self.until("the bug holds an instance", lambda: self.check_failures() or self.held())

    def held_by_event(self):
        self.start_subscription()
        self.send_events()
        self.send_wrong_event()
        self.send_events()
        self.until("the wrong event holds the subscription", lambda: self.check_failures() or self.held())
        self.drop_wrong_event()

    def terminated_by_mistake(self):
        self.start_subscription()
        self.send_events()
        time.sleep(self.random.random() * 0.4)
        self.terminate_and_take_back()

    def terminated_in_backoff(self):
        self.plans[0].insert(0, [{**self.generator.activity(), "isFlaky": True}])
        self.start_subscription()
        self.send_events()
        self.until("an attempt fails", lambda: any(words[0] == "failed" for words in self.lines()))
        # This makes it likely that the server has the failure.
        time.sleep(0.15)
        self.terminate_and_take_back()

    def compensated_child(self):
        """The operator tries to continue the child before its compensation, after it, and after its parent has continued as new."""
        child = self.generator.child(depth=0)
        self.plans[0].insert(0, [child])
        self.start_subscription()
        self.change_world(bugs=["end", *["compensation"] * self.random.randint(0, 1)])
        self.send_events()
        instance = f"{self.root}.0.{child['name']}"
        self.until("the bug holds a child", lambda: self.check_failures() or self.held())
        self.terminate_one(instance)
        self.until("the child ends", lambda: self.hub.find(instance)["completedAt"])
        self.take_back(instance)
        self.fix_bugs()
        self.until("the parent compensates", lambda: instance in self.checker.compensated(by=["parent"]))
        self.take_back(instance)
        self.until("the parent continues as new", self.generation)
        self.take_back(instance)

    def terminated_while_held(self):
        self.held_by_bug()
        self.terminate_and_take_back()

    def terminated_by_job(self):
        self.start_subscription()
        query = self.random.choice(["name:subscription", "name:subscription*"])
        self.checker.stopped.add(self.root)
        self.checker.may_lose_any_child = query.endswith("*")
        job = self.start_job({"action": "terminate", "q": query, "recursive": self.random.random() < 0.5})
        time.sleep(JOB_DELAY_SECONDS - 1)
        for _ in range(6):
            self.send_events()
            time.sleep(0.2)
        self.wait_for_job(job)
        self.until("all instances end", lambda: all(it["completedAt"] for it in self.hub.instances().values()))
        self.send_events()

        request = {"action": "reset", "q": f"{query} status:terminated", "toEnd": True}
        self.checker.note_before_reset(self.family())
        self.checker.accept_preview(self.hub.send("POST", "/jobs", {**request, "dryRun": True})["steps"])
        job = self.start_job(request)
        time.sleep(JOB_DELAY_SECONDS)
        self.wait_for_job(job)
        require(self.hub.find(self.root)["status"] != "terminated" or self.may_be_refused(), 6, "the job has left the subscription")

    def start_job(self, request):
        self.note(f"job_{request['action']} {request}")
        return self.hub.send("POST", "/jobs", request)["number"]

    def wait_for_job(self, number):
        self.until("the job ends", lambda: self.hub.send("GET", f"/jobs/{number}")["endedAt"])

    # The customer.

    def raise_event(self, event):
        """Returns whether the server has acknowledged the event."""
        key = {"Idempotency-Key": f"{self.root}-{next(self.numbers)}"}
        try:
            self.hub.send("POST", f"/orchestrations/{self.root}/events/usage", {"inputValue": event}, key)
        except Refused as error:
            require(error.status == 409 and self.root in self.checker.stopped, 3, f"an event is refused: {error}")
            return False
        return True

    def send_by_courier(self, event):
        request = {"to": self.root, "event": event}
        self.hub.call("PUT", f"courier-{next(self.numbers)}", body={"name": "courier", "input": json.dumps(request)})

    def send_events(self):
        for _ in range(self.random.choice([1, 1, 2, 3])):
            number = next(self.numbers)
            event = {"number": number, "padding": self.padding}
            if self.raise_event(event):
                self.checker.ordered_events.append(number)
                self.note(f"event {number}")
            else:
                self.send_by_courier(event)
                self.note(f"kept_event {number}")
            self.checker.events.append(number)

    def send_wrong_event(self):
        self.note("wrong_event")
        if not self.raise_event({}):
            self.send_by_courier({})

    def cancel_one(self):
        instance = self.pick_instance()
        self.checker.stopped.add(instance)
        self.hub.call("POST", instance, "/cancel", {"graceMilliseconds": self.random.choice([0, 2000])})
        self.checker.cancelled.add(instance)
        self.note(f"cancel {instance}")

    # The operator and the colleagues.

    def act_for_a_while(self):
        actions = [*[self.send_events] * 6, *[self.deploy_bug, self.fix_bugs, self.terminate_one, self.take_one_back] * 3]
        actions += [self.send_wrong_event, self.drop_wrong_event, self.suspend_one, self.resume_all, self.terminate_and_take_back] * 2
        actions += [self.change_kept_count, self.read_generations] * 2 + [self.cancel_one]
        for _ in range(self.random.randint(3, 9)):
            time.sleep(self.random.choice([0, 0.1, 0.4]) * self.random.random())
            action = self.random.choice(actions)
            try:
                action()
            except Refused as error:
                assert error.status != 400, error
                self.note(f"refused_{action.__name__} {error}")

    def pick_instance(self):
        active = [key for key, it in self.family().items() if not it["completedAt"]]
        return self.random.choice([self.root, *sorted(active)])

    def deploy_bug(self):
        self.change_world(bugs=self.random.sample(places(self.plans), self.random.choice([1, 1, 3])))

    def fix_bugs(self):
        self.change_world(bugs=[])

    def suspend_one(self):
        instance = self.pick_instance()
        self.hub.call("POST", instance, "/suspend")
        self.note(f"suspend {instance}")

    def resume_all(self):
        for key in (key for key, it in self.family().items() if it["status"] == "suspended"):
            with contextlib.suppress(Refused):
                self.hub.call("POST", key, "/resume")
                self.note(f"resume {key}")

    def drop_wrong_event(self):
        execution = self.hub.find(self.root)["executionId"]
        for step in self.hub.steps(self.root):
            if (step["kind"], step["state"]) != ("eventReceived", "queued"):
                continue
            path = f"/orchestrations/{self.root}/steps/{step['number']}"
            request = {"action": "drop", "executionId": execution}
            request["revision"] = self.hub.send("POST", f"{path}/control", {**request, "dryRun": True})["revision"]
            if self.hub.send("GET", path, execution=execution)["input"] == "{}":
                # The operator clicks twice. By then, the next event has this number.
                for _ in range(2):
                    with contextlib.suppress(Refused):
                        self.hub.send("POST", f"{path}/control", request)
                        self.note(f"dropped {step['number']}")
                return

    def terminate_one(self, instance=None):
        instance = instance or self.pick_instance()
        options = {"recursive": self.random.random() < 0.6, "noHandler": self.random.random() < 0.3}
        self.checker.stopped.add(instance)
        self.hub.call("POST", instance, "/terminate", options)
        self.note(f"terminate {instance} {options}")

    def terminate_and_take_back(self):
        was_suspended = self.hub.find(self.root)["status"] == "suspended"
        self.terminate_one(self.root)
        # A handler that compensates delays the end, and a bug can hold this handler.
        if not self.has_handler:
            self.until("the subscription ends", lambda: self.hub.find(self.root)["completedAt"])
        if self.random.random() < 0.5:
            self.send_events()
        if not self.take_back(self.root) and was_suspended:
            require(self.hub.find(self.root)["status"] == "suspended", 2, "a reset to the end has resumed the subscription")

    def take_one_back(self):
        """The operator also tries instances that were cancelled or compensated."""
        terminated = sorted(key for key, it in self.family().items() if it["status"] == "terminated")
        if terminated:
            self.take_back(self.random.choice(terminated))

    def take_back(self, instance):
        """Resets an instance to its end. Returns the refusal, if there is one."""
        self.checker.note_before_reset(self.family())
        preview = self.hub.call("GET", instance, "/preview", toEnd="true")
        # The refusal of a preview must not be the only protection, so the reset is sent in any case.
        if not preview["refusal"]:
            self.checker.accept_preview(preview["steps"])
        try:
            self.hub.call("POST", instance, "/reset", {"toEnd": True, "revision": preview["revision"]})
        except Refused as error:
            assert error.status != 400, error
            self.note_once(f"refused_reset {instance}: {error}")
            return str(error)
        self.note(f"taken_back {instance} {[it['text'] for it in preview['steps']]}")
        if preview["refusal"]:
            # The obstacle has gone meanwhile, so no preview has listed the steps without a result.
            self.checker.announced.update(it["name"] for it in all_steps(self.plans))
        return None

    def note_once(self, text):
        """A line for each poll would hide a stall."""
        if f"> {text}".split() not in self.lines():
            self.note(text)

    def change_kept_count(self):
        """With an event on its way, the checker could not tell which generation gets the new number."""
        if (generation := self.generation()) == len(self.checker.events):
            self.keep(generation, self.random.choice([0, 1, 2, 3]))

    def read_generations(self):
        return {instance: self.kept.check(instance) for instance in self.family()}

    # The end.

    def check_failures(self):
        for key in (key for key, it in self.hub.instances().items() if it["status"] == "failed"):
            require(False, 6, f"{key} has failed: {self.hub.find(key)['failure']}")

    def check_health(self):
        def count():
            return sum(it["count"] for name in self.hub.send("GET", "/health")["names"] for it in name.get("held", []))

        self.until("the health counts the held instances", lambda: count() == len(self.held()))

    def may_be_refused(self):
        """Whether anything has happened after which the subscription may be unable to continue."""
        histories = [self.hub.events(key) for key, it in self.family().items() if it["status"] == "terminated"]
        has_lock = any("entityLockRequested" in event for events in histories for event in events)
        has_handler = any(it["name"] == HANDLER for it in self.hub.instances().values())
        return has_lock or has_handler or self.checker.cancelled

    def keep_going(self):
        """Does what the manual prescribes. Returns true when all instances have ended, and the subscription cannot continue."""
        instances, root = self.hub.instances(), self.hub.find(self.root)
        has_ended = all(it["completedAt"] for it in instances.values())
        self.check_failures()
        self.resume_all()
        if self.has_retries:
            self.hub.send("POST", "/activities/*/resend")
        if root["status"] == "terminated":
            refusal = self.take_back(self.root)
            if not (refusal and has_ended and self.hub.instances() == instances):
                return False
            require(self.may_be_refused(), 6, f"the termination cannot be taken back: {refusal}")
            return True
        if root.get("hold"):
            with contextlib.suppress(Refused):
                self.drop_wrong_event()
        if not self.has_last_event and json.loads(root["input"])["generation"] >= len(self.checker.events):
            self.has_last_event = self.raise_event({"number": None})
        return has_ended and self.hub.instances() == instances

    def describe_stall(self):
        if held := self.held():
            return 6, f"{held} stay held after the fix"
        counted = json.loads(self.hub.find(self.root)["input"])["events"]
        return 3, f"the subscription stands still, and has counted {counted} of {self.checker.events}"

    def finish(self):
        self.fix_bugs()
        self.wait(self.keep_going, self.describe_stall)
        has_completed = self.hub.find(self.root)["status"] == "completed"
        self.note("subscription_completed" if has_completed else "subscription_left")
        self.checker.check_end()
        self.wait(self.is_free, lambda: (6, "a permit or a lock is left"))
        require(not self.held(), 6, f"{self.held()} have ended, but count as held")
        self.check_health()
        self.read_generations()

        delete = self.random.choice([self.purge, self.expire, *[self.restart_subscription, self.start_subscription] * has_completed])
        delete()
        self.kept.check_gone()
        if not self.hub.find(self.root):
            self.start_subscription()
            self.kept.check_gone()
        self.note(f"gone_after_{delete.__name__}")

    def purge(self):
        self.hub.call("DELETE", self.root, recursive=self.random.choice(["true", "false"]))

    def expire(self):
        self.set(dict.fromkeys(RETENTIONS, "1s"))
        self.until("the retention deletes the subscription", lambda: not self.hub.find(self.root))

    def restart_subscription(self):
        self.hub.call("POST", self.root, "/restart")

    def clean_up(self):
        self.fix_bugs()
        self.hub.send("PATCH", "/settings", dict.fromkeys([*RULES, *RETENTIONS], "default"))
        super().clean_up()

    def report(self):
        lines = [" ".join(words) for words in self.lines()]
        for key, instance in self.family().items():
            lines.append(f"{key} is {instance['status']}")
            if instance["status"] != "completed":
                lines += [f"    turn {it['turn']}: {it['kind']} {it['name']} is {it['state']}" for it in self.hub.steps(key)]
        return "\n".join(lines)
