// A worker with 30 activities. Usage: trips.mjs ENDPOINT TASK_HUB
//
// Each line of its input is JSON such as {"down": "bookHotel", "slow": "step7"}. It answers with its own count of the attempts.

import { createRequire } from "node:module";
import path from "node:path";
import readline from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

const require = createRequire(path.join(process.env.TEST_TOOLS, "javascript/"));
const { NoOpLogger, RetryPolicy, TaskHubGrpcWorker, whenAll } = require("@microsoft/durabletask-js");
const { Metadata } = require("@grpc/grpc-js");

const [hostAddress, taskhub] = process.argv.slice(2);
const NAMES = ["bookHotel", ...Array.from({ length: 29 }, (_, index) => `step${index}`)];
const counts = Object.fromEntries(NAMES.map((name) => [name, { runs: 0, failed: 0 }]));
const attempts = new Map();
let trouble = {};

const metadataGenerator = async () => Metadata.fromHttp2Headers({ taskhub, workerid: "trips-1" });
const worker = new TaskHubGrpcWorker({ hostAddress, metadataGenerator, logger: new NoOpLogger() });
for (const name of NAMES) {
  worker.addNamedActivity(name, async (ctx, failures) => {
    await sleep(trouble.slow === name ? 6000 : 5);
    const key = `${ctx.orchestrationId} ${name}`;
    attempts.set(key, (attempts.get(key) ?? 0) + 1);
    counts[name].runs++;
    if (trouble.down !== name && attempts.get(key) > failures) return;
    counts[name].failed++;
    if (trouble.down !== name) throw new RangeError("<b>busy</b>");
    throw new TypeError("fetch failed", { cause: new Error(`connect ECONNREFUSED for ${ctx.orchestrationId}`) });
  });
}

/** The first `failures` attempts fail. */
function call(ctx, name, failures = 0, firstRetryIntervalInMilliseconds = 1000, backoffCoefficient = 1) {
  const retry = new RetryPolicy({ firstRetryIntervalInMilliseconds, backoffCoefficient, maxNumberOfAttempts: 1000 });
  return ctx.callActivity(name, failures, { retry });
}

worker.addOrchestrator(async function* trip(ctx, { names = NAMES, flaky }) {
  yield whenAll(names.map((name) => call(ctx, name, name === flaky ? 1 : 0)));
});
worker.addOrchestrator(async function* tour(ctx) {
  ctx.createTimer(86_400);
  yield call(ctx, "step0", 3, 10);
  for (let count = 0; count < 40; count++) yield call(ctx, "step1");
  yield call(ctx, "bookHotel", 2, 10, 360_000);
});
await worker.start();
for await (const line of readline.createInterface({ input: process.stdin })) {
  trouble = JSON.parse(line);
  process.stdout.write(`${JSON.stringify(counts)}\n`);
}
process.exit();
