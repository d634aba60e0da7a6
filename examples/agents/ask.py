"""Sends each line of the input to the agent of `assistant.py`, and prints the answers. The argument names the conversation."""

import logging
import sys

from agent_framework_durabletask import AgentSessionId, DurableAgentSession, DurableAIAgentClient
from durabletask.azuremanaged.client import DurableTaskSchedulerClient

from ..common import hub

client = DurableTaskSchedulerClient(
    host_address=hub.GRPC_URL,
    taskhub=hub.TASK_HUB,
    token_credential=None,
    secure_channel=False,
    logger=logging.getLogger("client"),  # the SDK's own logger prints each poll
)
agents = DurableAIAgentClient(client, max_poll_retries=1800)  # one poll per second


def ask(conversation: str, question: str) -> str:
    session = DurableAgentSession.from_session_id(AgentSessionId("assistant", conversation))
    response = agents.get_agent("assistant").run(question, session=session)
    for content in response.messages[-1].contents:
        if content.type == "error":  # the framework raises no exception
            raise RuntimeError(content.message)
    return response.text


if __name__ == "__main__":
    for line in sys.stdin:
        print(ask(sys.argv[1], line.strip()), flush=True)
