// The payouts of `run.py`: `worker.mjs ENDPOINT`. The handler is that of docs/cancel.md, line by line.

import { existsSync, writeSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const require = createRequire(join(process.cwd(), "package.json"));
const { TaskFailedError, TaskHubGrpcWorker, whenAll } = require("@microsoft/durabletask-js");

const UNDO = { reserve: "release", charge: "refund" };

const hasSignal = (name) => existsSync(join(process.env.SIGNALS, name));
const book = (...words) => void writeSync(1, `ledger ${words.join(" ")}\n`);

function statement(_, seller) {
  if (hasSignal(`bad-data-${seller}`)) throw new Error("the statement has no currency");
  return hasSignal(`large-${seller}`);
}

function reserve(_, { key, seller }) {
  book("reserve", key, seller);
}

function release(_, key) {
  book("release", key);
}

function charge(_, { key, seller }) {
  book("charge", key, seller);
  if (hasSignal(`no-answer-${seller}`)) throw new Error("the bank does not answer");
  return key;
}

async function refund(_, key) {
  if (hasSignal("no-refunds")) throw new Error("the bank is down");
  while (hasSignal(`slow-${key}`)) await sleep(50);
  book("refund", key);
}

async function* payout(ctx, seller) {
  const isLarge = yield ctx.callActivity(statement, seller);
  yield ctx.callActivity(reserve, { key: ctx.newGuid(), seller });
  if (isLarge) yield ctx.waitForExternalEvent("approval");
  return yield ctx.callActivity(charge, { key: ctx.newGuid(), seller });
}

async function* run(ctx, sellers) {
  return yield whenAll(sellers.map((it) => ctx.callSubOrchestrator(payout, it, { instanceId: `payout-${it}` })));
}

const allSteps = (parent) => (parent.steps ?? []).flatMap((step) => [step, ...allSteps(step)]);

async function* undoOrder(ctx, end) {
  const left = end.omittedSteps || end.wasRepaired ? ["unknown steps"] : [];
  for (const step of allSteps(end).reverse()) {
    if (!(step.name in UNDO)) continue;
    if (step.omitted?.includes("input")) {
      left.push(step.name);
      continue;
    }
    try {
      yield ctx.callActivity(UNDO[step.name], step.input.key);
    } catch (error) {
      if (!(error instanceof TaskFailedError)) throw error;
      left.push(step.name);
    }
  }
  if (left.length > 0) throw new Error(`a person must undo the rest of this order: ${left}`);
}

const worker = new TaskHubGrpcWorker({ hostAddress: process.argv[2] });
worker.addOrchestrator(run);
worker.addOrchestrator(payout);
worker.addNamedOrchestrator("undo_order", undoOrder);
for (const activity of [statement, reserve, release, charge, refund]) worker.addActivity(activity);
await worker.start();
writeSync(1, "started\n");
await text(process.stdin);
process.exit(0);
