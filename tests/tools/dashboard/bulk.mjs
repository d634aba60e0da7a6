// Creates, lists and checks many instances through the REST API.

import assert from "node:assert/strict";
import { until } from "./support.mjs";

export const idsOf = (items) => items.map((item) => item.instanceId);

/** Calls `action` for each item, with several calls at the same time. */
export async function forEach(items, action) {
  const rest = items.values();
  await Promise.all(Array.from({ length: 24 }, async () => { for (const item of rest) await action(item); }));
}

/** Starts the instances `NAME-0`, `NAME-1` and so on. Returns their ids. */
export async function startMany(hub, name, count) {
  const ids = Array.from({ length: count }, (_, number) => `${name}-${number}`);
  await forEach(ids, (id) => hub.start(id, name));
  return ids;
}

/** Returns the items of all pages of a list. */
export async function allPages(hub, route, parameters) {
  const { items, next } = await hub.api("GET", `${route}?${new URLSearchParams(parameters)}`);
  return next ? [...items, ...(await allPages(hub, route, { ...parameters, page: next }))] : items;
}

export const search = (hub, q, limit = 1000) => allPages(hub, "/orchestrations", { q, limit });

/** Waits until `read` returns at least `goal`. The time limit begins again whenever the number grows. */
export async function untilReaches(description, goal, read) {
  for (let reached = 0; reached < goal; ) {
    reached = await until(`${description} exceeds ${reached}`, () => read().then((it) => it > reached && it));
  }
}

export async function assertCountsEqualLists(hub) {
  const zeros = () => ({ pending: 0, running: 0, suspended: 0, completed: 0, failed: 0, terminated: 0 });
  const listed = { total: zeros(), byName: {}, held: 0, isComplete: true };
  for (const { name, status } of await search(hub, "")) {
    listed.total[status] += 1;
    (listed.byName[name] ??= zeros())[status] += 1;
  }
  assert.deepEqual((await hub.api("GET", "")).counts, listed);
}

export function assertOnBothSides(times, moment) {
  const earlier = times.filter((time) => new Date(time) < moment).length;
  assert.ok(earlier > 0 && earlier < times.length, `${earlier} of ${times.length} actions came before the break`);
}

/** Asserts that each instance has received one event, some before `moment` and some later. */
export async function assertOneEventEach(hub, ids, moment) {
  const times = [];
  await forEach(ids, async (id) => {
    const { items } = await hub.instance(id, "GET", "/steps");
    assert.deepEqual([id, ...items.map((step) => step.kind)], [id, "eventReceived"]);
    times.push(items[0].scheduledAt);
  });
  assertOnBothSides(times, moment);
}
