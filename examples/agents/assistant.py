"""An agent of the Microsoft Agent Framework, and its worker. `ask.py` is its client."""

import json
import os

from agent_framework import Agent
from agent_framework.openai import OpenAIChatCompletionClient
from agent_framework_durabletask import DurableAIAgentWorker
from durabletask.worker import TaskHubGrpcWorker
from openai import AsyncOpenAI

from ..common import hub
from . import tools
from .worker import run_until_stopped


def read_page(number: int) -> str:
    """Returns a page of the report."""
    # All conversations may share this key, because reading has no effect. A payment would need a key of its own.
    return tools.call("read_page", json.dumps({"number": number}), key=f"page-{number}")


# If the model fails at once, these retries outlast an outage of about ten minutes.
model = OpenAIChatCompletionClient(model=os.environ["MODEL"], async_client=AsyncOpenAI(max_retries=100))
assistant = Agent(model, name="assistant", tools=[read_page])


def host_agents(worker: TaskHubGrpcWorker) -> DurableAIAgentWorker:
    return DurableAIAgentWorker(
        worker,
        deployment_mode="isolated_v2",
        max_state_bytes=None,  # never delete old messages
        response_delivery_window_seconds=1800,  # keep an answer while its caller may wait
    )


if __name__ == "__main__":
    worker = hub.create_worker()
    host_agents(worker).add_agent(assistant)
    run_until_stopped(worker)
