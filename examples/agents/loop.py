"""A tool loop without a framework, and its worker. `loop.ts` is the same program in TypeScript."""

import json
import os
from collections.abc import Generator
from datetime import timedelta
from pathlib import Path
from typing import Any

import requests
from durabletask.task import ActivityContext, OrchestrationContext, Task, TaskFailedError, when_any

from ..common import hub
from . import tools
from .worker import run_until_stopped

Steps = Generator[Task[Any], Any, Any]
Message = dict[str, Any]

MAX_STEPS = 50
MODEL = os.environ["MODEL"]
MODEL_URL = f"{os.environ['OPENAI_BASE_URL']}/chat/completions"
HEADERS = {"Authorization": f"Bearer {os.environ['OPENAI_API_KEY']}"}
TOOLS = json.loads(Path(__file__).with_name("tools.json").read_text())


def agent(ctx: OrchestrationContext, question: str) -> Steps:
    messages: list[Message] = [{"role": "user", "content": question}]
    for step in range(1, MAX_STEPS + 1):
        ctx.set_custom_status({"text": f"Step {step}: asking the model"})
        reply = yield ctx.call_activity(ask_model, input=messages)
        messages.append(reply)
        if not reply.get("tool_calls"):
            ctx.set_custom_status({"text": reply["content"]})
            return reply["content"]
        for call in reply["tool_calls"]:
            result = yield from use_tool(ctx, call["function"])
            messages.append({"role": "tool", "tool_call_id": call["id"], "content": result})
    raise RuntimeError(f"The model has no answer after {MAX_STEPS} steps.")


def use_tool(ctx: OrchestrationContext, tool: dict[str, str]) -> Steps:
    key = ctx.new_uuid()  # names the approval, and is the idempotency key
    if tool["name"] == "send_mail":
        ctx.set_custom_status({"text": f"Send this mail? {tool['arguments']}", "approval": key})
        decision = ctx.wait_for_external_event(key)
        first = yield when_any([decision, ctx.create_timer(timedelta(days=1))])
        if first is not decision or decision.get_result() is not True:
            return "The user has not approved this mail."
    ctx.set_custom_status({"text": f"Running {tool['name']}"})
    try:
        return (yield ctx.call_activity(run_tool, input={**tool, "key": key}))
    except TaskFailedError:
        return "The tool has failed, and may have had an effect."


def ask_model(_: ActivityContext, messages: list[Message]) -> Any:
    body = {"model": MODEL, "messages": messages, "tools": TOOLS}
    response = requests.post(MODEL_URL, json=body, headers=HEADERS, timeout=300)
    if response.status_code == 400:
        raise RuntimeError(f"The model refuses this request: {response.text}")
    response.raise_for_status()
    return response.json()["choices"][0]["message"]


def run_tool(_: ActivityContext, tool: dict[str, str]) -> str:
    if not any(known["function"]["name"] == tool["name"] for known in TOOLS):
        return "There is no such tool."
    return tools.call(tool["name"], tool["arguments"], tool["key"])


if __name__ == "__main__":
    worker = hub.create_worker()
    worker.add_orchestrator(agent)
    worker.add_activity(ask_model)
    worker.add_activity(run_tool)
    run_until_stopped(worker)
