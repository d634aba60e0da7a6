"""A subscription that bills every 30 days, and takes plan changes and a cancellation as events."""

from dataclasses import dataclass, field
from datetime import date, datetime, timedelta

from durabletask.task import ActivityContext, OrchestrationContext, when_any

from .order import Steps


@dataclass
class Invoice:
    key: str  # A real payment service charges each key at most once.
    plan: str


@dataclass
class Change:
    id: str
    plan: str


@dataclass
class Account:
    plan: str
    due: str  # the first day of the next period
    changes: list[str] = field(default_factory=list)  # the ids of the last ten changes


def subscription(ctx: OrchestrationContext, account: Account) -> Steps:
    ctx.set_custom_status(account)
    renewal = ctx.create_timer(datetime.fromisoformat(account.due))
    while True:
        event = ctx.wait_for_external_event("change", data_type=Change)
        if (yield when_any([event, renewal])) is renewal:
            event.cancel()  # An open wait would swallow the next event.
            break
        change = event.get_result()
        account.plan = change.plan
        account.changes = [*account.changes, change.id][-10:]
        ctx.set_custom_status(account)
        if account.plan == "cancelled":
            return

    yield ctx.call_activity("bill", input=Invoice(f"{ctx.instance_id}/{account.due}", account.plan))
    account.due = str(date.fromisoformat(account.due) + timedelta(days=30))
    ctx.continue_as_new(account, save_events=True)


def bill(ctx: ActivityContext, invoice: Invoice) -> None:
    print(f"Billed {invoice.key} for the plan {invoice.plan}.")
