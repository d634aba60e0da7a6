// A worker with one version of `order`, and an orchestrator that follows a plan: `worker.mjs VERSION ENDPOINT`.

import { writeSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { text } from "node:stream/consumers";

const require = createRequire(join(process.cwd(), "package.json"));
const { RetryPolicy, TaskHubGrpcWorker, whenAll } = require("@microsoft/durabletask-js");
const [version, hostAddress] = process.argv.slice(2);
const executions = new Map();

async function step(_, { key, failures }) {
  executions.set(key, (executions.get(key) ?? 0) + 1);
  if (executions.get(key) <= failures) throw new Error(`<${key}> is down`);
  writeSync(1, `run ${key}\n`);
}

async function* order(ctx) {
  if (version === "empty") return;
  if (version === "bad") yield ctx.callActivity("check", { key: "check", failures: 0 });
  yield ctx.callActivity("validate", { key: "validate", failures: 0 });
  if (version === "longer") yield ctx.callActivity("check", { key: "check", failures: 0 });
  yield ctx.waitForExternalEvent("go");
}

async function* parent(ctx) {
  yield ctx.callSubOrchestrator("order", undefined, { instanceId: "child" });
}

function begin(ctx, call) {
  const retry = new RetryPolicy({ firstRetryIntervalInMilliseconds: call.pause, maxNumberOfAttempts: call.attempts });
  return ctx[call.isChild ? "callSubOrchestrator" : "callActivity"](call.name, call, { retry });
}

async function* child(ctx, call) {
  yield ctx.callActivity(call.name, call);
}

async function* plan(ctx, statements) {
  for (const [kind, calls] of statements) {
    if (kind === "all") yield whenAll(calls.map((call) => begin(ctx, call)));
    else if (kind === "timer") yield ctx.createTimer(0.02);
    else if (kind === "event") yield ctx.waitForExternalEvent("go");
    else {
      try {
        yield begin(ctx, calls[0]);
      } catch (error) {
        yield begin(ctx, calls[1]);
        if (kind === "compensate") throw error;
      }
    }
  }
}

const worker = new TaskHubGrpcWorker({ hostAddress });
const steps = Array.from({ length: 20 }, (_, number) => `step${number}`);
for (const orchestrator of [order, parent, plan]) worker.addOrchestrator(orchestrator);
for (const name of steps) worker.addNamedOrchestrator(name, child);
for (const name of ["check", "validate", ...steps]) worker.addNamedActivity(name, step);
await worker.start();
writeSync(1, "started\n");
await text(process.stdin);
process.exit(0);
