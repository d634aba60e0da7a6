"""A workflow of the Agent Framework. It sends a mail, and then asks the agent of the manual."""

import json
from uuid import uuid4

from agent_framework import AgentExecutorResponse, WorkflowBuilder, WorkflowContext, executor
from agent_framework_durabletask import DurableWorkflowClient
from durabletask.azuremanaged.client import DurableTaskSchedulerClient
from typing_extensions import Never

from examples.agents import tools
from examples.agents.assistant import assistant, host_agents
from examples.agents.worker import run_until_stopped
from examples.common import hub


@executor(id="announce")
async def announce(question: str, ctx: WorkflowContext[str]) -> None:
    tools.call("send_mail", json.dumps({"text": question}), str(uuid4()))
    await ctx.send_message(question)


@executor(id="publish")
async def publish(answer: AgentExecutorResponse, ctx: WorkflowContext[Never, str]) -> None:
    await ctx.yield_output(answer.agent_response.text)


builder = WorkflowBuilder(name="report", start_executor=announce, output_from=[publish])
worker = hub.create_worker()
host_agents(worker).configure_workflow(builder.add_edge(announce, assistant).add_edge(assistant, publish).build())
client = DurableTaskSchedulerClient(host_address=hub.GRPC_URL, taskhub=hub.TASK_HUB, token_credential=None, secure_channel=False)
DurableWorkflowClient(client, workflow_name="report").start_workflow("Why?", instance_id="run-1")
run_until_stopped(worker)
