"""The programs of the kind `stops`: a purchase that its customer can withdraw, alone or below parents that retry it.

The id of each child and each handler begins with that of its parent or its instance.
"""

from dataclasses import dataclass, replace

from durabletask.task import TaskFailedError, when_all, when_any

from race_code import HANDLERS, payments_in
from stop_journal import Handover

WITHDRAWN = "withdrawn"


@dataclass(frozen=True)
class Program:
    # The keys of `PURCHASES` and `BASKETS`. Without a basket, the purchase is the root.
    purchase: str
    basket: str
    # Whether the basket is itself a child.
    has_market: bool
    # The compensation handler of the purchases, if they have one.
    handler: str
    # `explicit`, or how the SDK derives a child's id, as in race_programs.py.
    child_ids: str
    has_retry_rule: bool
    # Whether a bug holds a purchase between a withdrawal and its answer.
    has_held_bug: bool
    # Whether a withdrawn purchase releases its goods, or only returns.
    releases: bool

    # race_code.py and race_operator.py read these too.
    has_short_timers = False
    events = ()

    @property
    def purchase_name(self):
        return "insured_purchase" if self.handler else "purchase"

    @property
    def root_name(self):
        return "market" if self.has_market else "basket" if self.basket else self.purchase_name


def pay(code, seller):
    return code.activity(seller, is_insured=bool(code.program.handler))


def withdraw(code, loser=None):
    if code.program.has_held_bug and not code.scene.is_fixed:
        raise KeyError("reason")
    if loser:
        code.give_up(loser, "event")
    if code.program.releases:
        yield code.activity("release", "release")
    return WITHDRAWN


def await_unless_withdrawn(code, task):
    if (yield when_any([task, code.event(WITHDRAWN)])) is not task:
        return (yield from withdraw(code, task))
    return task.get_result()


def sequence(code, seller):
    yield pay(code, seller)
    yield code.activity("confirm", "confirm")


def cooling_off(code, seller):
    yield from sequence(code, seller)
    timer = code.timer()
    if (yield when_any([code.event(WITHDRAWN), timer])) is not timer:
        return (yield from withdraw(code))
    yield code.activity("ship", "book")


def racing_payment(code, seller):
    return (yield from await_unless_withdrawn(code, pay(code, seller)))


def bug_beside_shipment(code, seller):
    yield pay(code, seller)
    shipment = code.activity("ship", "book")
    yield code.activity("mail", "mail")
    code.hit_bug()
    return (yield from await_unless_withdrawn(code, shipment))


PURCHASES = {it.__name__: it for it in (sequence, cooling_off, racing_payment, bug_beside_shipment)}


def buy(code, seller, has_policy=False):
    instance = f"{code.context.instance_id}-{seller}" if code.program.child_ids == "explicit" else None
    return code.child(seller, code.program.purchase_name, has_policy, instance)


def policy(code):
    yield buy(code, "a", has_policy=True)


def handwritten_retry(code):
    try:
        yield buy(code, "a")
    except TaskFailedError:
        yield buy(code, "a")


def cheque(code):
    try:
        yield buy(code, "a")
    except TaskFailedError:
        yield code.activity("a")


def fan_out(code):
    yield when_all([buy(code, seller) for seller in "ab"])


BASKETS = {it.__name__: it for it in (policy, handwritten_retry, cheque, fan_out)}


def purchase(code, data):
    code.under = f"{data['run']}/{data['what']}" if data else ""
    return (yield from PURCHASES[code.program.purchase](code, data["what"] if data else "a"))


def basket(code, _):
    yield from BASKETS[code.program.basket](code)


def market(code, _):
    yield code.child("basket", "basket")


def compensation(code, end):
    if code.turn.is_first:
        code.scene.journal.add(Handover(end["instanceId"], code.turn.instance, payments_in(end), [it["input"] for it in end["events"]]))
    yield from HANDLERS[code.program.handler](code, payments_in(end))


ORCHESTRATORS = {it.__name__: it for it in (purchase, basket, market, compensation)} | {"insured_purchase": purchase}


def random_program(random, theme):
    chance, choice = random.random, random.choice
    kind = choice(["", "", "", "policy", "policy", "policy", "handwritten_retry", "cheque", "fan_out", "fan_out"])
    if kind:
        body = choice(["sequence", "sequence", "cooling_off", "cooling_off", "racing_payment", "bug_beside_shipment"])
    else:
        body = choice(["cooling_off", *["racing_payment", "bug_beside_shipment"] * 3])
    is_insured = chance() < {"": 0.15, "fan_out": 0.3}.get(kind, 0.8)
    drawn = Program(
        purchase=body,
        basket=kind,
        has_market=chance() < 0.15,
        handler=choice(["in turn", "catching"]) if is_insured else "",
        child_ids=choice(["explicit", "explicit", "step", "attempt", "execution"]),
        has_retry_rule=chance() < 0.2,
        has_held_bug=chance() < 0.5,
        releases=chance() < 0.7,
    )
    drawn = replace(drawn, **{name: choice(values) for name, values in theme.programs.items()})
    return replace(drawn, has_market=drawn.has_market and bool(drawn.basket))
