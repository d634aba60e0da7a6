// A worker with one version of `order`: `worker.mjs VERSION ENDPOINT`.

import { writeSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { text } from "node:stream/consumers";

const require = createRequire(join(process.cwd(), "package.json"));
const { EntityInstanceId, TaskHubGrpcWorker } = require("@microsoft/durabletask-js");
const [version, hostAddress] = process.argv.slice(2);

async function* order(ctx) {
  if (version === "empty") return;
  ctx.entities.signalEntity(new EntityInstanceId("account", "a"), version === "swapped" ? "deposit" : "withdraw");
  if (version === "bad") yield ctx.callActivity("check");
  yield ctx.callActivity(version === "renamed" ? "check" : "validate");
  if (version === "longer") yield ctx.callActivity("check");
  yield ctx.waitForExternalEvent("go");
}

async function* eternal(ctx, mode) {
  if (mode === "next") return yield ctx.callActivity("check");
  const validating = ctx.callActivity("validate");
  if (version === "throws") {
    if (mode === "continues") return ctx.continueAsNew("next", false);
    throw new TypeError("currency is undefined");
  }
  yield validating;
  yield ctx.waitForExternalEvent("go");
}

async function* parent(ctx) {
  yield ctx.callSubOrchestrator("order", undefined, { instanceId: "child" });
}

const worker = new TaskHubGrpcWorker({ hostAddress });
for (const orchestrator of [order, eternal, parent]) worker.addOrchestrator(orchestrator);
for (const name of ["check", "validate"]) worker.addNamedActivity(name, async () => void writeSync(1, `run ${name}\n`));
worker.addNamedEntity("account", () => ({ run: async () => {} }));
await worker.start();
writeSync(1, "started\n");
await text(process.stdin);
process.exit(0);
