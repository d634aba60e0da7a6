"""What all programs of race_programs.py share: their view of the SDK, their children, and their compensation handlers."""

from dataclasses import asdict
from datetime import timedelta

from durabletask.task import RetryPolicy, TaskFailedError, when_all

from race_journal import Request

# The server retries the activities whose names have this prefix.
RETRIED = "retried_"
SERVICES = ("pay", "book", "check", "confirm", "mail", "release", "refund")
# Only the schedule fires a long timer. A short one can be overdue at a repair.
LONG_TIME = timedelta(hours=1)
SHORT_TIME = timedelta(seconds=3)
POLICY = RetryPolicy(first_retry_interval=LONG_TIME, max_number_of_attempts=2)


class Code:
    """An orchestrator's context for one turn."""

    def __init__(self, context, scene, turn):
        self.context, self.scene, self.program, self.turn = context, scene, scene.program, turn
        self.run = turn.run = self.new_key()
        self.under = ""

    def new_key(self):
        return self.context.new_uuid()[:8]

    def request(self, what, key=None, **fields):
        return Request(what, self.run, key or self.new_key(), self.under, **fields)

    def activity(self, what, service="pay", has_policy=False, **fields):
        request = self.request(what, has_policy=has_policy, **fields)
        name = RETRIED * self.program.has_retry_rule + service
        task = self.context.call_activity(name, input=asdict(request), retry_policy=POLICY if has_policy else None)
        task.token = request.token
        return task

    def child(self, what, name="payout", has_policy=False, instance=None, **fields):
        request = self.request(what, **fields)
        options = {"instance_id": instance, "retry_policy": POLICY if has_policy else None}
        task = self.context.call_sub_orchestrator(name, input=asdict(request), **options)
        task.token = request.token
        return task

    def step(self, what, kind, has_policy=False):
        """`kind` is `activity`, or the name of a child."""
        if kind == "activity":
            return self.activity(what, has_policy=has_policy, is_insured=self.program.is_insured)
        return self.child(what, kind, has_policy)

    def timer(self):
        return self.context.create_timer(SHORT_TIME if self.program.has_short_timers else LONG_TIME)

    def event(self, name):
        return self.context.wait_for_external_event(name)

    def give_up(self, task, rival):
        """Tells the oracle, and not the server."""
        self.turn.given_up[task.token] = rival

    def hit_bug(self):
        if not self.scene.is_fixed:
            raise RuntimeError("a bug")


def payout(code, data):
    """Nothing refunds this payment, so each run of the child uses its parent's key."""
    request = Request(**data)
    code.under = request.token
    yield code.activity(request.what, key=request.key)


def payout_by_id(code, _):
    yield code.activity(code.context.instance_id.rpartition("-")[2])


def insured_payout(code, data):
    request = Request(**data)
    code.under = request.token
    yield code.activity(request.what, is_insured=True)
    yield code.activity(f"confirm {request.what}", "confirm")


def refund_child(code, data):
    payment = data["undoes"]
    yield refund(code, payment, has_new_key=True)


def refund(code, payment, has_new_key=False):
    return code.activity(f"refund {payment}", "refund", key=None if has_new_key else f"refund-{payment}", undoes=payment)


def payments_in(end):
    """Returns the keys of the payments in the input of a handler."""
    return [it["input"]["key"] for it in end["steps"] if it["kind"] == "activity" and it["name"].endswith("pay")]


def refund_in_turn(code, payments, has_new_keys=False):
    for payment in payments:
        yield refund(code, payment, has_new_keys)


def refund_at_once(code, payments):
    yield when_all([refund(code, it) for it in payments])


def refund_what_is_possible(code, payments, has_new_keys=False):
    left = []
    for payment in payments:
        try:
            yield refund(code, payment, has_new_keys)
        except TaskFailedError:
            left.append(payment)
    if left:
        raise RuntimeError(f"{len(left)} refunds are left")


def refund_in_children(code, payments, awaits_all):
    children = [code.child(f"refund {it}", "refund_child", undoes=it) for it in payments]
    if awaits_all:
        yield when_all(children)
    else:
        yield from await_in_turn(children)


def await_in_turn(tasks):
    """Unlike `when_all`, this fails while later tasks still run."""
    for task in tasks:
        yield task


HANDLERS = {
    "in turn": refund_in_turn,
    "in turn, with new keys": lambda code, payments: refund_in_turn(code, payments, has_new_keys=True),
    "at once": refund_at_once,
    "catching": refund_what_is_possible,
    "catching, with new keys": lambda code, payments: refund_what_is_possible(code, payments, has_new_keys=True),
    "in children": lambda code, payments: refund_in_children(code, payments, awaits_all=True),
    "in children, until one fails": lambda code, payments: refund_in_children(code, payments, awaits_all=False),
}


def compensation(code, end):
    yield from HANDLERS[code.program.handler](code, payments_in(end))


def order(code, data):
    return (yield from code.program.main(code, data))


ORCHESTRATORS = {
    "order": order,
    "insured_order": order,
    "payout": payout,
    "payout_by_id": payout_by_id,
    "insured_payout": insured_payout,
    "refund_child": refund_child,
    "compensation": compensation,
}
