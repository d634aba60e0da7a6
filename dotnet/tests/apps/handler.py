"""The manual's handler for Python. A test compares the two."""

import json
from collections.abc import Generator, Iterator
from typing import Any

import azure.durable_functions as df

UNDO = {"Charge": "RefundCharge"}


def input_of(step: dict[str, Any]) -> Any:
    # The library 1.x has encoded each input once more.
    return json.loads(step["input"][0])


def all_steps(run: dict[str, Any]) -> Iterator[dict[str, Any]]:
    for step in run.get("steps", []):
        yield step
        yield from all_steps(step)


def undo_order(context: df.DurableOrchestrationContext) -> Generator[Any, Any, None]:
    end = context.get_input()
    left = ["unknown steps"] if end["omittedSteps"] or end["wasRepaired"] else []
    for step in reversed(list(all_steps(end))):
        if step["name"] not in UNDO:
            continue
        if "input" in step.get("omitted", []):
            left.append(step["name"])
            continue
        try:
            yield context.call_activity(UNDO[step["name"]], input_of(step))
        except Exception:
            left.append(step["name"])
    if left:
        raise RuntimeError(f"a person must undo the rest of this order: {left}")
