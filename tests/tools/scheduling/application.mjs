// The program `application.py` with the JavaScript SDK.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import { Hub, finish, output, sdk } from "../sdk/javascript/support.mjs";

const HOUR = 3_600_000;
let released = Promise.resolve();
let release = () => {};

const report = (event) => console.log(JSON.stringify(event));
const now = () => Number(process.hrtime.bigint());

async function charge(ctx, { label, ms }) {
  report({ begin: label, time: now() });
  await released;
  await sleep(ms);
  report({ end: label, time: now() });
}

const lookup = () => "found";

const counter = {
  run({ state }) {
    state.setState((state.getState() ?? 0) + 1);
    return state.getState();
  },
};

async function* charges(ctx, order) {
  const label = `${ctx.instanceId} ${ctx.currentUtcDateTime.toISOString()}`;
  const call = (_, number) => ctx.callActivity(charge, { label: `${label} ${number}`, ms: order.ms ?? 0 });
  yield sdk.whenAll(Array.from({ length: order.count }, call));
  return order;
}

async function* parent(ctx, order) {
  return yield ctx.callSubOrchestrator(charges, order, { instanceId: `${ctx.instanceId}-child` });
}

async function* other(ctx) {
  return yield ctx.callActivity(lookup);
}

async function* count(ctx) {
  return yield ctx.entities.callEntity(new sdk.EntityInstanceId("counter", "only"), "add");
}

async function* remind(ctx, waits) {
  const began = ctx.currentUtcDateTime;
  for (const hours of waits) {
    yield ctx.createTimer(hours * 3600);
    yield ctx.callActivity(charge, { label: ctx.instanceId, ms: 0 });
  }
  return Math.floor((ctx.currentUtcDateTime - began) / HOUR);
}

const hub = new Hub(process.argv[2], process.argv[3], false);
const client = hub.client();
const work = {
  orchestrators: [charges, parent, other, count, remind],
  activities: [charge, lookup],
  entities: [["counter", () => counter]],
};

const commands = {
  work: () => new Promise((started) => hub.withWorker(work, () => new Promise(() => started()))),
  start: (name, instanceId, input, tags) => client.scheduleNewOrchestration(name, input, { instanceId, tags }),
  result: async (instance) => output(await finish(client, instance)),
  hold: () => void (released = new Promise((resolve) => (release = resolve))),
  release: () => release(),
};
for await (const line of createInterface({ input: process.stdin })) {
  const [name, ...args] = JSON.parse(line);
  assert(Object.hasOwn(commands, name), name);
  report({ reply: (await commands[name](...args)) ?? null });
}
process.exit(0);
