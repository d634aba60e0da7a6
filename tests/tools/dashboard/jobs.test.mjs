// Tests jobs through the REST API. Every job waits for ten seconds, so the tests run at the same time.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import {
  assertCountsEqualLists, assertOnBothSides, assertOneEventEach, forEach, idsOf, search, startMany, untilReaches,
} from "./bulk.mjs";
import { Server, cleanUp, temporaryFolder, until } from "./support.mjs";

const create = async (hub, action, q, more) => (await hub.api("POST", "/jobs", { action, q, ...more })).number;
const read = (hub, number) => hub.api("GET", `/jobs/${number}`);
const found = async (hub, q) => idsOf(await search(hub, q)).sort();
const numbersOf = (job) => [job.matches, job.changed, job.skipped];

function untilChanged(hub, number, goal) {
  return untilReaches(`the progress in ${hub.name}`, goal, async () => (await read(hub, number)).changed);
}

async function finished(hub, number) {
  await until(`job ${number} of ${hub.name} finishes`, async () => (await read(hub, number)).phase === "finished");
  return read(hub, number);
}

const run = async (hub, ...request) => finished(hub, await create(hub, ...request));

/** Runs a job without matches. Any older job that is still active makes progress during this time. */
const runEmptyJob = (hub) => run(hub, "purge", "name:None");

function assertSkipped(job, id, reason) {
  assert.deepEqual([job.skipped, idsOf(job.skippedInstances)], [1, [id]]);
  assert.match(job.skippedInstances[0].reason, reason);
}

describe("jobs", { concurrency: true }, () => {
  // The tests that need the Python SDK share the hub `shop`. Each of them uses its own prefix for ids.
  let server, shop;
  before(async () => {
    server = await Server.start("--max-waiting-events=2");
    shop = await server.hub("shop");
    await shop.worker("--extras");
  });
  after(cleanUp);

  async function prepare(id, status, ...request) {
    await shop.start(id, ...request);
    return shop.untilStatus(id, status);
  }

  test("jobs continue after a kill, restart each of 5,000 instances once, and raise each event once", async () => {
    const [count, folder] = [5000, temporaryFolder()];
    const open = async () => {
      const node = await Server.start(`--data-dir=${folder}`, "--partitions=4");
      const [failures, events] = [await node.hub("failures"), await node.hub("events")];
      return { node, failures, events, worker: await failures.python("failing.py") };
    };
    const untilAllFail = (hub) =>
      untilReaches("the number of failures", count, async () => (await hub.api("GET", "")).counts.total.failed);
    const first = await open();
    const ids = await startMany(first.failures, "Invoice", count);
    const receivers = await startMany(first.events, "Approval", 300);
    await untilAllFail(first.failures);
    await create(first.failures, "restart", "status:failed", { rate: 300 });
    await create(first.events, "raise", "id:*", { event: "approve", rate: 15 });
    await Promise.all([untilChanged(first.failures, 1, 400), untilChanged(first.events, 1, 20)]);
    await first.node.process.kill();
    const killedAt = new Date();

    const { failures, events, worker } = await open();
    await untilChanged(failures, 1, count);
    assert.deepEqual(numbersOf(await finished(failures, 1)), [count, count, 0]);
    assert.deepEqual(numbersOf(await finished(events, 1)), [300, 300, 0]);
    await untilAllFail(failures);
    assertOnBothSides((await search(failures, "")).map((it) => it.createdAt), killedAt);
    // A turn that the kill has interrupted runs again, with the same execution id.
    const runs = new Set([...first.worker.lines, ...worker.lines].filter((line) => line.startsWith("run ")));
    const executions = Object.fromEntries(ids.map((id) => [id, 0]));
    for (const line of runs) executions[line.split(" ")[1]] += 1;
    assert.deepEqual(Object.entries(executions).filter(([, number]) => number !== 2), []);
    await assertOneEventEach(events, receivers, killedAt);
    await assertCountsEqualLists(failures);
  });

  test("jobs suspend, resume and raise an event, and skip an instance with the wrong status", async () => {
    for (const id of ["life-1", "other"]) await prepare(id, "running", "Approval");
    await prepare("life-ended", "completed", "Echo");
    for (const [action, status] of [["suspend", "suspended"], ["resume", "running"], ["raise", "completed"]]) {
      const job = await run(shop, action, "id:life-*", { event: "approve", payload: `"${action}"` });
      assert.deepEqual([job.action, ...numbersOf(job)], [action, 2, 1, 1]);
      assertSkipped(job, "life-ended", /status of the instance/);
      await shop.untilStatus("life-1", status);
    }
    assert.equal((await shop.instance("life-1")).output, '"raise"');
    assert.equal((await shop.instance("life-1", "GET", "/steps/0")).input, '"suspend"');
    assert.deepEqual((await shop.instance("other", "GET", "/steps")).items, []);
  });

  test("a job terminates children only if it is recursive", async () => {
    await forEach([["end-all", true], ["end-one", false]], async ([id, recursive]) => {
      await shop.start(id, "Parent", "Approval");
      await shop.untilStatus(`${id}:child`, "running");
      await run(shop, "terminate", `id:${id}`, { recursive, payload: '"enough"' });
      assert.equal((await shop.untilStatus(id, "terminated")).output, '"enough"');
    });
    await shop.untilStatus("end-all:child", "terminated");
    await shop.instance("end-one:child", "POST", "/events/approve");
    await shop.untilStatus("end-one:child", "completed");
  });

  test("a job does not rewind an instance that has failed with a lock", async () => {
    const hub = await server.hub("lock");
    const worker = await hub.worker();
    await hub.start("owner", "Transfer", "7");
    await until("the owner calls the entity", async () => (await hub.instance("owner", "GET", "/steps")).items[1]);
    // The Python SDK would release the lock before the failure.
    await worker.kill();
    await hub.instance("owner", "POST", "/events/wake");
    await hub.python("failing.py");
    await hub.untilStatus("owner", "failed");
    assertSkipped(await run(hub, "rewind", "id:*"), "owner", /critical section/);
  });

  test("a job resets instances to an activity, and its dry run names the steps and the skipped instances", async () => {
    const old = await prepare("reset-1", "completed", "OrderFlow", {});
    await prepare("reset-2", "completed", "Echo", 1);
    const request = { step: "ChargeCard" };
    const dryRun = await shop.api("POST", "/jobs", { action: "reset", q: "id:reset-1,reset-2", dryRun: true, ...request });
    assert.deepEqual([dryRun.affected, dryRun.refused, ...idsOf(dryRun.refusedInstances)], [1, 1, "reset-2"]);
    const again = dryRun.steps.filter((it) => it.effect === "runsAgain").map((it) => it.name);
    assert.deepEqual(again, ["ChargeCard", "ShipFlow", "PrintLabel", "BookCarrier"]);
    assertSkipped(await run(shop, "reset", "id:reset-1,reset-2", request), "reset-2", /no step with this name/);
    assert.notEqual((await shop.untilStatus("reset-1", "completed")).completedAt, old.completedAt);
  });

  test("a job rewinds an instance once, although it fails again", async () => {
    const old = await prepare("rewind-1", "failed", "OrderFlow", { fail: "ChargeCard" });
    assert.deepEqual(numbersOf(await run(shop, "rewind", "id:rewind-*")), [1, 1, 0]);
    assert.notEqual((await shop.untilStatus("rewind-1", "failed")).completedAt, old.completedAt);
    const { items } = await shop.instance("rewind-1", "GET", "/steps");
    assert.equal(items.filter((step) => step.kind === "rewind").length, 1);
  });

  test("a job that restarts or rewinds leaves a failed child to its parent, so that the child runs once", () =>
    forEach(["restart", "rewind"], async (action) => {
      // Without a worker, a parent cannot replace its child before the job reaches the child.
      const hub = await server.hub(action);
      const worker = await hub.worker();
      await forEach([..."abcdefgh"], async (id) => {
        await hub.start(id, "Parent", "Invoice");
        await hub.untilStatus(id, "failed");
      });
      await worker.kill();
      assert.equal((await run(hub, action, "status:failed")).changed, 8);
      assert.deepEqual(await found(hub, "root:yes status:pending,running"), [..."abcdefgh"]);
    }));

  test("a restart with new ids starts one copy of each instance, also if the id has the maximum length", async () => {
    const labels = { version: "3", tags: { test: "copy" } };
    const originals = [];
    for (const id of ["copy", "c".repeat(100)]) originals.push(await prepare(id, "completed", "Echo", id, labels));
    const job = await run(shop, "restart", "tag:test=copy", { newId: true });
    assert.deepEqual([job.newId, ...numbersOf(job)], [true, 2, 2, 0]);
    const copies = () => found(shop, `tag:test=copy version:3 status:completed created:${job.createdAt}..`);
    await until("the copies complete", async () => (await copies()).length === 2);
    assert.equal((await shop.instance(`copy-job${job.number}`)).output, '"copy"');
    assert.equal((await shop.instance((await copies()).find((id) => id.length === 32))).output, originals[1].output);
    for (const original of originals) assert.deepEqual(await shop.instance(original.instanceId), original);
  });

  test("a recursive purge removes ended trees, and skips a tree with an active descendant", async () => {
    for (const id of ["purge-tree", "purge-root"]) await prepare(id, "completed", "Parent", "Echo");
    await prepare("purge-active", "completed", "Abandon");
    await shop.untilStatus("purge-active:child", "running");
    const [job] = await Promise.all([
      run(shop, "purge", "id:purge-tree,purge-active", { recursive: true }),
      run(shop, "purge", "id:purge-root"),
    ]);
    assertSkipped(job, "purge-active", /descendant/);
    assert.deepEqual(await found(shop, "id:purge-*"), ["purge-active", "purge-active:child", "purge-root:child"]);
  });

  test("a job with the time of a dry run omits instances that began or failed later", async () => {
    for (const id of ["time-old", "time-again"]) await prepare(id, "failed", "OrderFlow", { fail: "ReserveStock" });
    const dryRun = await shop.api("POST", "/jobs", { action: "purge", q: "id:time-*", dryRun: true });
    assert.deepEqual([dryRun.affected, idsOf(dryRun.examples)], [2, ["time-again", "time-old"]]);
    await prepare("time-new", "failed", "Invoice");
    await shop.instance("time-again", "POST", "/rewind");
    await shop.untilStatus("time-again", "failed");
    assert.deepEqual(numbersOf(await run(shop, "purge", "id:time-*", { asOf: dryRun.asOf })), [1, 1, 0]);
    assert.deepEqual(await found(shop, "id:time-*"), ["time-again", "time-new"]);
  });

  test("a job skips an instance with a full inbox, and names at most 100 skipped instances", async () => {
    const hub = await server.hub("skips");
    const [full] = await startMany(hub, "Approval", 120);
    for (const name of ["one", "two"]) await hub.instance(full, "POST", `/events/${name}`);
    const [raise, purge] = await Promise.all([run(hub, "raise", "id:*", { event: "three" }), run(hub, "purge", "id:*")]);
    assertSkipped(raise, full, /max_waiting_events/);
    assert.deepEqual([...numbersOf(purge), purge.skippedInstances.length], [120, 0, 120, 100]);
  });

  test("a job that is stopped in its first ten seconds changes nothing, and cannot be resumed", async () => {
    const hub = await server.hub("undo");
    const ids = await startMany(hub, "Approval", 5);
    await create(hub, "terminate", "id:*");
    assert.equal((await read(hub, 1)).phase, "waiting");
    await hub.api("POST", "/jobs/1/stop");
    assert.equal((await server.request("POST", "/hubs/undo/jobs/1/resume")).status, 409);
    const later = await run(hub, "raise", "id:*", { event: "later" });
    assert.ok(new Date(later.endedAt) - new Date(later.createdAt) >= 10_000);
    const job = await read(hub, 1);
    assert.deepEqual([job.phase, job.changed, await found(hub, "status:pending")], ["stopped", 0, ids]);
  });

  test("a paused job makes no progress, and continues at the same place", async () => {
    const hub = await server.hub("pause");
    const ids = await startMany(hub, "Approval", 80);
    await untilChanged(hub, await create(hub, "raise", "id:*", { event: "approve", rate: 5 }), 3);
    await hub.api("POST", "/jobs/1/pause");
    const paused = await read(hub, 1);
    await runEmptyJob(hub);
    const [later, resumedAt] = [await read(hub, 1), new Date()];
    assert.equal(later.phase, "paused");
    // At this rate, the command that may be under way contains one instance.
    assert.ok(later.changed <= paused.changed + 1, `${paused.changed} became ${later.changed}`);
    await hub.api("POST", "/jobs/1/resume");
    await finished(hub, 1);
    await assertOneEventEach(hub, ids, resumedAt);
  });

  test("a job ends with its task hub, and does not touch a new task hub with the same name", async () => {
    const hub = await server.hub("deleted");
    await startMany(hub, "Approval", 100);
    await untilChanged(hub, await create(hub, "terminate", "id:*", { rate: 1 }), 1);
    await hub.api("DELETE", "");
    assert.equal((await server.request("GET", "/hubs/deleted/jobs/1")).status, 404);
    await server.hub("deleted");
    assert.deepEqual((await hub.api("GET", "/jobs")).items, []);
    await startMany(hub, "Approval", 100);
    assert.deepEqual(numbersOf(await runEmptyJob(hub)), [0, 0, 0]);
    assert.equal((await found(hub, "status:pending")).length, 100);
    await assertCountsEqualLists(hub);
  });
});
