"""Compares the side effects of the shop with what it has told the customers and the payment service."""

from collections import Counter, defaultdict
from collections.abc import Iterator

from .plan import Order
from .services import Effect

# The id of an instance, and the name of its own or its handler's activity.
Activity = tuple[str, str]


def violations(orders: list[Order], effects: list[Effect], kills: Counter[Activity]) -> Iterator[str]:
    """`kills` counts the kills during which an activity was open. Each one allows one repetition."""
    runs = Counter((effect.payment, effect.action) for effect in effects)
    for (payment, action), count in runs.items():
        interruptions = kills[f"payment-{payment}", action]
        if count > 1 + interruptions:
            yield f"an effect was repeated: {action} of {payment} ran {count} times, with {interruptions} kills"

    keys = {effect.key for effect in effects if effect.key}
    if not len(runs) == len(set(effects)) == len(keys):
        yield f"each effect needs one key of its own: {len(runs)} effects have {len(keys)} keys"

    actions: dict[str, set[str]] = defaultdict(set)
    for effect in effects:
        actions[effect.payment].add(effect.action)
    for order in orders:
        yield from violations_of_order(order, actions)


def violations_of_order(order: Order, actions: dict[str, set[str]]) -> Iterator[str]:
    payments = {report.payment for report in order.reports}
    acknowledged = {report.payment for report in order.reports if report.is_acknowledged}
    for payment in sorted(payments):
        if payment not in acknowledged:
            yield f"a payment was refused for three days: {payment}"
        elif not actions[payment] & {"ship", "refund"}:
            yield f"a payment was lost: {payment}"
        undone = {"pick", "pack", "restock"} if "restock" in actions[payment] else set()
        if "refund" in actions[payment] and actions[payment] - undone != {"refund"}:
            yield f"a refunded payment has further effects: {payment} has {sorted(actions[payment])}"
        if undone and "refund" not in actions[payment]:
            yield f"goods were restocked without a refund: {payment}"

    # Each order has a payment. So a shop that refunds everything fails here.
    shipments = sum("ship" in actions[payment] for payment in payments)
    expected = 0 if order.place_round is None else 1
    if order.is_cancelled:
        if shipments > 0:
            yield f"a cancelled order was shipped: {order.id}"
    elif shipments != expected and not (order.is_cancelling and shipments == 0):
        yield f"an order has {shipments} shipments instead of {expected}: {order.id}"

    first_payment = min(report.first_round for report in order.reports)
    if order.cancel_round is not None and order.cancel_round < first_payment and not order.is_cancelled:
        yield f"the cancellation of an unpaid order was refused: {order.id}"
