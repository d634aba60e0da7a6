"""The handler that refunds a cancelled or failed order."""

from durabletask.task import OrchestrationContext

from .handler_input import HandlerInput
from .order import Steps


def undo_order(ctx: OrchestrationContext, order: HandlerInput) -> Steps:
    if any(step["name"] == "ship" for step in order["steps"]):
        raise RuntimeError("the item may have shipped; please check this order")

    # Even a failed attempt may have taken the money. All attempts have one key.
    charges = [step for step in order["steps"] if step["name"] == "charge"]
    if charges:
        yield ctx.call_activity("refund", input=charges[0]["input"])

    if order["isTruncated"] or order["wasRepaired"]:
        raise RuntimeError("steps may be missing; please check this order")
