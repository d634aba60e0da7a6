"""An agent of Pydantic AI that reads a long report, and its worker."""

import json
import os
from collections.abc import Generator
from typing import Any

from durabletask.task import OrchestrationContext, Task
from pydantic_ai import Agent, RunContext, UsageLimits
from pydantic_ai_harness.azure_durable_task import AzureDurableTaskDurability, run_durable

from ..common import hub
from . import tools
from .worker import run_until_stopped

Steps = Generator[Task[Any], Any, Any]

reader = Agent(
    f"openai-chat:{os.environ['MODEL']}",
    name="reader",
    model_settings={"max_retries": 0},  # the server retries
    capabilities=[AzureDurableTaskDurability()],
)


@reader.tool
def read_page(run: RunContext[object], number: int) -> str:
    """Returns a page of the report."""
    key = f"{run.run_id}-{run.run_step}-{run.tool_call_id}"
    return tools.call("read_page", json.dumps({"number": number}), key)


def research(ctx: OrchestrationContext, question: str) -> Steps:
    limits = UsageLimits(request_limit=150)  # the default is 50
    result = yield from run_durable(ctx, lambda: reader.run(question, usage_limits=limits))
    return result.output


if __name__ == "__main__":
    worker = hub.create_worker()
    worker.add_orchestrator(research)
    durability = AzureDurableTaskDurability.from_agent(reader)
    assert durability is not None
    with durability.register(worker):
        run_until_stopped(worker)
