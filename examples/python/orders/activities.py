"""The steps with side effects. They only print what a real shop would ask of its payment and shipping services."""

from dataclasses import dataclass
from pathlib import Path

from durabletask.task import ActivityContext


@dataclass
class Payment:
    key: str  # A real payment service charges and refunds each key at most once.
    amount: int
    card: str


@dataclass
class Parcel:
    key: str
    item: str


class CardDeclined(Exception):
    pass


def charge(ctx: ActivityContext, payment: Payment) -> None:
    if Path("bank-is-down").exists():
        print("The bank does not answer.")
        raise ConnectionError("the bank does not answer")
    if payment.card == "expired":
        raise CardDeclined("the card has expired")
    print(f"Charged ${payment.amount}.")


def refund(ctx: ActivityContext, payment: Payment) -> None:
    """A real refund names the charge by its key. Without such a charge, it pays nothing, and blocks a late one."""
    print(f"Refunded ${payment.amount}.")


def ship(ctx: ActivityContext, parcel: Parcel) -> None:
    print(f"Shipped the {parcel.item}.")
