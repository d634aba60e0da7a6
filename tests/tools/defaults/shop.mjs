// One version of a shop's worker: `shop.mjs VERSION ENDPOINT`. `rolling_deploy.rs` describes the versions.

import { writeSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { text } from "node:stream/consumers";

const require = createRequire(join(process.cwd(), "package.json"));
const { TaskHubGrpcWorker } = require("@microsoft/durabletask-js");
const [version, hostAddress] = process.argv.slice(2);

async function* order(ctx) {
  if (version === "changed") yield ctx.callActivity("screen", ctx.instanceId);
  yield ctx.callActivity("charge", ctx.instanceId);
  const extra = yield ctx.waitForExternalEvent("extra");
  yield ctx.callActivity(extra, ctx.instanceId);
  yield ctx.waitForExternalEvent("packed");
  yield ctx.callActivity("ship", ctx.instanceId);
}

const worker = new TaskHubGrpcWorker({ hostAddress });
worker.addOrchestrator(order);
for (const name of ["charge", "ship", ...(version === "old" ? [] : ["insure", "screen"])]) {
  worker.addNamedActivity(name, async (_, id) => void writeSync(1, `run ${name} ${id}\n`));
}
await worker.start();
writeSync(1, "started\n");
await text(process.stdin);
await worker.stop();
process.exit(0);
