// A tool loop without a framework, and its worker. loop.py is the same program in Python.

import { once } from "node:events";
import { Metadata } from "@grpc/grpc-js";
import { type OrchestrationContext, type Task, TaskHubGrpcWorker, whenAny } from "@microsoft/durabletask-js";
import TOOLS from "./tools.json" with { type: "json" };

type Steps = AsyncGenerator<Task<unknown>, string, unknown>;

interface Tool {
  name: string;
  arguments: string;
}

interface Message {
  role: string;
  content: string;
  tool_calls?: { id: string; function: Tool }[];
  tool_call_id?: string;
}

function required(variable: string): string {
  const value = process.env[variable];
  if (!value) throw new Error(`Set the variable ${variable}.`);
  return value;
}

const MAX_STEPS = 50;
const DAY_IN_SECONDS = 24 * 60 * 60;
const MODEL = required("MODEL");
const MODEL_URL = `${required("OPENAI_BASE_URL")}/chat/completions`;
const HEADERS = { Authorization: `Bearer ${required("OPENAI_API_KEY")}`, "Content-Type": "application/json" };
const { TOOLS_URL, GRPC_URL = "http://127.0.0.1:8080", TASK_HUB = "default" } = process.env;

async function* agent(ctx: OrchestrationContext, question: string): Steps {
  const messages: Message[] = [{ role: "user", content: question }];
  for (let step = 1; step <= MAX_STEPS; step++) {
    ctx.setCustomStatus({ text: `Step ${step}: asking the model` });
    const reply = (yield ctx.callActivity("ask_model", messages)) as Message;
    messages.push(reply);
    if (!reply.tool_calls?.length) {
      ctx.setCustomStatus({ text: reply.content });
      return reply.content;
    }
    for (const call of reply.tool_calls) {
      const content = yield* useTool(ctx, call.function);
      messages.push({ role: "tool", tool_call_id: call.id, content });
    }
  }
  throw new Error(`The model has no answer after ${MAX_STEPS} steps.`);
}

async function* useTool(ctx: OrchestrationContext, tool: Tool): Steps {
  const key = ctx.newGuid(); // names the approval, and is the idempotency key
  if (tool.name === "send_mail") {
    ctx.setCustomStatus({ text: `Send this mail? ${tool.arguments}`, approval: key });
    const decision = ctx.waitForExternalEvent(key);
    const first = yield whenAny([decision, ctx.createTimer(DAY_IN_SECONDS)]);
    if (first !== decision || decision.getResult() !== true) {
      return "The user has not approved this mail.";
    }
  }
  ctx.setCustomStatus({ text: `Running ${tool.name}` });
  try {
    return (yield ctx.callActivity("run_tool", { ...tool, key })) as string;
  } catch {
    return "The tool has failed, and may have had an effect.";
  }
}

async function askModel(_: unknown, messages: Message[]): Promise<Message> {
  const body = JSON.stringify({ model: MODEL, messages, tools: TOOLS });
  const response = await fetch(MODEL_URL, { method: "POST", headers: HEADERS, body });
  const text = await response.text();
  if (response.status === 400) throw new Error(`The model refuses this request: ${text}`);
  if (!response.ok) throw new Error(`The model has answered ${response.status}: ${text}`);
  return JSON.parse(text).choices[0].message;
}

async function runTool(_: unknown, tool: Tool & { key: string }): Promise<string> {
  if (!TOOLS.some((known) => known.function.name === tool.name)) return "There is no such tool.";
  if (!TOOLS_URL) {
    console.log(`${tool.name}: ${tool.arguments}`);
    return "This tool is only a stand-in, and has done nothing.";
  }
  // The service ignores a second request with the same key.
  const headers = { "Content-Type": "application/json", "Idempotency-Key": tool.key };
  const response = await fetch(`${TOOLS_URL}/${tool.name}`, { method: "POST", headers, body: tool.arguments });
  const text = await response.text();
  // The model can correct wrong arguments.
  if (!response.ok && response.status !== 400) throw new Error(`The tool has answered ${response.status}: ${text}`);
  return text;
}

const worker = new TaskHubGrpcWorker({
  hostAddress: new URL(GRPC_URL).host,
  async metadataGenerator(): Promise<Metadata> {
    const headers = new Metadata();
    headers.set("taskhub", TASK_HUB);
    return headers;
  },
  // The agents can share a task hub, because each worker asks only for its own names.
  workItemFilters: "auto",
});
worker.addNamedOrchestrator("agent", agent);
worker.addNamedActivity("ask_model", askModel);
worker.addNamedActivity("run_tool", runTool);
await worker.start();
console.log("The worker is running.");

await Promise.race([once(process, "SIGINT"), once(process, "SIGTERM")]);
await worker.stop();
