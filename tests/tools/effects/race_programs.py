"""The grammar: draws an orchestrator of race_orders.py, its arguments, and what the oracle may expect of it."""

from dataclasses import dataclass, replace

import race_orders as orders
from race_code import HANDLERS

DONE = "done"
KINDS = ("activity", "payout")
COMPENSATIONS = ("release", "unawaited", "two releases", "release with timeout", "sleep")
REACTIONS = (*COMPENSATIONS, "throw", "return", "drain", "bug", "status", "silent")


@dataclass(frozen=True)
class Program:
    name: str
    main: object
    # The steps that must be in effect if the program returns DONE.
    payments: str = "ab"
    # The names of the events that its customer sends.
    events: tuple = ()
    # Whether one repair must complete it.
    is_plain: bool = False
    # Whether it replaces the error of a step by an error of its own.
    has_own_error: bool = False
    # Whether it cancels each timer before it pays, and does nothing when the timer fires.
    ignores_timers: bool = False
    # Whether it has no timer, and does nothing when an event arrives beside a payment.
    ignores_events: bool = False
    # Whether the root has the compensation handler, and which handler the insured instances have.
    is_insured: bool = False
    handler: str = ""
    # How the SDK derives a child's id: from the `step` (Python), the `attempt` (Go, DTFx) or the `execution` (JavaScript).
    child_ids: str = "step"
    has_policy: bool = False
    has_retry_rule: bool = False
    has_short_timers: bool = False


def program(body, *arguments, has_policy=False, **traits):
    def main(code, _):
        options = {"has_policy": True} if has_policy else {}
        return (yield from body(code, *arguments, **options)) or DONE

    name = " ".join([body.__name__, *map(str, arguments), *["with a policy"] * has_policy])
    return Program(name, main, has_policy=has_policy, **traits)


def with_beginning(beginning, rest, **traits):
    def main(code, data):
        if not (yield from beginning(code)):
            return "expired"
        return (yield from rest.main(code, data))

    return replace(rest, name=f"{beginning.__name__}, then {rest.name}", main=main, **traits)


def loop(work, count, **traits):
    def main(code, taken):
        return (yield from orders.loop(code, taken or [], count, work))

    return Program(f"loop {work.__name__}", main, events=("order",) * count, **traits)


def events_of(rival, reaction=None):
    return ("stop",) * (rival == "event") + ("decision",) * (reaction in ("status", "silent"))


def plain(random):
    kind, has_policy = random.choice(KINDS), random.random() < 0.3
    drawn = random.choice(
        [
            program(orders.sequence, kind, has_policy=has_policy),
            program(orders.fan_out, kind, "all", has_policy=has_policy),
            program(orders.fan_out, kind, "first"),
            program(orders.fan_out, kind, random.choice(["count", "progress"]), has_own_error=True),
            program(orders.batches, kind, False, payments="abc"),
            program(orders.bug, random.choice(["before", "beside"]), has_own_error=True),
            program(orders.children_and_approval, events=("approval",)),
            program(random.choice([orders.mixed_fan_out, orders.sequence_with_status])),
            loop(random.choice([orders.pay_order, orders.pay_order_after_bug]), 2, ignores_events=True),
        ]
    )
    return replace(drawn, is_plain=True)


def after_cancelled_timer(random):
    kind = random.choice(KINDS)
    rest = random.choice([program(orders.sequence, kind), program(orders.fan_out, kind, "all")])
    if random.random() < 0.3:
        return with_beginning(orders.reservation_with_timeout, rest, ignores_timers=True)
    return with_beginning(orders.approval, rest, events=("approval",), is_plain=True, ignores_timers=True)


def later_steps(random):
    kind, rival = random.choice(KINDS), random.choice(["timer", "event"])
    return random.choice(
        [
            program(orders.batches, kind, True, payments="abc"),
            program(orders.window, kind, payments="abc"),
            program(orders.reminder, kind, rival, random.choice(["mail", "status"]), payments="a", events=events_of(rival)),
        ]
    )


def race(random):
    rival = random.choice(["timer", "timer", "event", "step"])
    if random.random() < 0.25:
        arguments = "payout", rival, "new", random.choice(["throw", "release", "silent"])
    else:
        arguments = "activity", rival, random.choice(["new", "new", "older"]), random.choice(REACTIONS)
    return program(orders.race, *arguments, payments="a", events=events_of(rival, arguments[-1]))


def timeout(random):
    with_policy = program(orders.race, "activity", "timer", "new", "release", payments="a", has_policy=True)
    catching = program(orders.catching_race, random.choice(["two releases", "release with timeout"]), payments="a")
    return random.choice([with_policy, catching, catching, program(orders.fan_out_with_timeouts)])


def giving_up_later(random):
    rival, payments = random.choice(["timer", "event"]), random.choice(["a", "ab"])
    return random.choice(
        [
            program(orders.race_beside_step, rival, events=events_of(rival)),
            program(orders.saga, "activity", payments, random.choice(COMPENSATIONS), payments=payments),
            program(orders.saga, "payout", payments, "release", payments=payments),
            program(orders.fallback, payments="a"),
        ]
    )


def insured_order(random):
    has_approval = random.random() < 0.3
    traits = {"is_insured": True, "handler": random.choice(list(HANDLERS)), "is_plain": True}
    return program(orders.insured_sequence, has_approval, events=("approval",) * has_approval, **traits)


def insured_children(random):
    ids, source = random.choice(["explicit", "generated"]), random.choice(["step", "attempt", "execution"])
    parent = random.choice(
        [
            program(orders.single_child, ids, payments="a", has_policy=True, child_ids=source),
            program(orders.single_child, "explicit", payments="a"),
            program(orders.handwritten_retry, ids, payments="a"),
            program(orders.impatient_retry, payments="a"),
            replace(program(orders.policy_beside_sibling), has_policy=True, child_ids="execution"),
            program(orders.fan_out, "insured_payout", "all", is_plain=True, child_ids=source),
            loop(random.choice([orders.try_order, orders.try_order, orders.try_order_with_its_id]), 3),
        ]
    )
    handler = random.choice(["in turn", "in turn", "in children"])
    return replace(parent, handler=handler)


# The numbers are weights.
FAMILIES = {
    plain: 4,
    after_cancelled_timer: 2,
    later_steps: 1,
    race: 5,
    timeout: 2,
    giving_up_later: 1,
    insured_order: 3,
    insured_children: 5,
}


def random_program(random):
    [family] = random.choices(list(FAMILIES), list(FAMILIES.values()))
    drawn = family(random)
    # The manual advises against a rule beside a policy.
    has_retry_rule = not drawn.has_policy and random.random() < 0.65
    # A timer that fires by itself could let the impatient parent replace a child that has just completed.
    has_short_timers = not drawn.handler and random.random() < 0.25
    return replace(drawn, has_retry_rule=has_retry_rule, has_short_timers=has_short_timers)
