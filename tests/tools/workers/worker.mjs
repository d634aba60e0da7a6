// A worker that stops when its standard input closes: `worker.mjs ENDPOINT [TOKEN_FILE]`.

import { existsSync, readFileSync, writeSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const require = createRequire(join(process.cwd(), "package.json"));
const { Metadata } = require("@grpc/grpc-js");
const { RetryPolicy, TaskHubGrpcWorker } = require("@microsoft/durabletask-js");
const [hostAddress, tokenFile] = process.argv.slice(2);

async function metadataGenerator() {
  const metadata = new Metadata();
  if (tokenFile) metadata.set("authorization", `Bearer ${readFileSync(tokenFile, "utf8")}`);
  return metadata;
}

async function charge(_, { name, seconds, blocks, kills }) {
  writeSync(1, `run ${name}\n`);
  if (blocks) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, seconds * 1000);
  else await sleep(seconds * 1000);
  if (kills) process.exit(137);
}

async function* order(ctx, plan) {
  for (let step = 0; step < plan.steps; step++) {
    yield ctx.callActivity(charge, { ...plan, name: `${ctx.instanceId}/${step}` });
  }
  return "paid";
}

const mayEnd = (what) => existsSync(join(process.env.SIGNALS, what));

async function step(_, name) {
  writeSync(1, `run ${name}\n`);
  await sleep(200);
  return mayEnd("load");
}

async function exportData() {
  writeSync(1, "run export\n");
  while (!mayEnd("export")) await sleep(50);
}

async function* load(ctx) {
  let number = 0;
  while (!(yield ctx.callActivity(step, `${ctx.instanceId}/${number}`))) number++;
}

async function* report(ctx) {
  yield ctx.callActivity(exportData);
}

function handle(_, number) {
  return number;
}

async function* inbox(ctx, earlier) {
  const event = yield ctx.waitForExternalEvent("hook");
  const handled = [...earlier, yield ctx.callActivity(handle, event.number)];
  return event.isLast ? handled : ctx.continueAsNew(handled, true);
}

async function* retried(ctx) {
  const retry = new RetryPolicy({ maxNumberOfAttempts: 2, firstRetryIntervalInMilliseconds: 10 });
  try {
    yield ctx.callActivity(exportData, null, { retry });
  } catch (error) {
    return error.details.message;
  }
}

async function act(_, what) {
  writeSync(1, `run ${what}\n`);
  while (existsSync(join(process.env.SIGNALS, what))) await sleep(50);
  if (what.startsWith("ship")) throw new Error(what);
}

async function* part(ctx, what) {
  yield ctx.callActivity(act, what);
  yield ctx.waitForExternalEvent("never");
}

async function* saga(ctx, point) {
  const run = (verb, inChild) => (inChild ? ctx.callSubOrchestrator(part, `${verb} ${point}`) : ctx.callActivity(act, `${verb} ${point}`));
  yield run("reserve");
  yield run("charge", point === "child");
  if (point === "event") yield ctx.waitForExternalEvent("never");
  if (point === "timer") yield ctx.createTimer(86400);
  try {
    yield run("ship");
  } catch {
    yield run("refund", point === "refunding-child");
    yield run("release");
  }
}

async function* undo(ctx, end) {
  const steps = end.steps.flatMap((step) => step.steps ?? [step]);
  const isDone = (verb) => steps.some((it) => it.status === "completed" && it.input === `${verb} ${end.input}`);
  for (const [verb, opposite] of [["charge", "refund"], ["reserve", "release"]]) {
    if (isDone(verb) && !isDone(opposite)) yield ctx.callActivity(act, `${opposite} ${end.input}`);
  }
}

class CardDeclined extends Error {
  name = "CardDeclined";
}

class CardDeclinedWithoutName extends Error {}

function pay(_, seller) {
  if (existsSync(join(process.env.SIGNALS, "outage"))) throw new Error("the bank is down");
  if (seller === "declined") throw new CardDeclined("insufficient funds");
  if (seller === "nameless") throw new CardDeclinedWithoutName("insufficient funds");
  if (seller === "wrapped") throw new Error("cannot pay", { cause: new CardDeclined("insufficient funds") });
  writeSync(1, `paid ${seller}\n`);
  return "paid";
}

async function* payout(ctx, seller) {
  try {
    return yield ctx.callActivity("pay", seller);
  } catch {
    return "refused";
  }
}

const worker = new TaskHubGrpcWorker({ hostAddress, metadataGenerator });
worker.addOrchestrator(order);
worker.addActivity(charge);
worker.addOrchestrator(load);
worker.addOrchestrator(report);
worker.addOrchestrator(retried);
worker.addActivity(step);
worker.addActivity(exportData);
worker.addOrchestrator(inbox);
worker.addActivity(handle);
worker.addActivity(act);
for (const orchestrator of [part, saga, undo, payout]) worker.addOrchestrator(orchestrator);
if (!process.env.OLD_DEPLOY) worker.addActivity(pay);
await worker.start();
writeSync(1, "started\n");
await text(process.stdin);
await worker.stop();
process.exit(0);
