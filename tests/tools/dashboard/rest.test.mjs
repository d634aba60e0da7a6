// Tests every operation of the REST API, its OpenAPI document, and the commands that show the same data.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import fs from "node:fs";
import path from "node:path";
import { after, before, test } from "node:test";
import { promisify } from "node:util";
import { allPages, assertCountsEqualLists, idsOf, search, startMany } from "./bulk.mjs";
import { buildScene } from "./scene.mjs";
import { DURAHUB, SOURCES, Server, TOOLS, cleanUp, temporaryFolder, until } from "./support.mjs";

const execute = promisify(execFile);
const successes = new Set();

class RecordingServer extends Server {
  async request(method, route, ...rest) {
    const answer = await super.request(method, route, ...rest);
    if (answer.status < 300) successes.add(`${method} /api/v1${route.split("?")[0]}`);
    return answer;
  }
}

// The tests only read the hub `scene`. They change the hub `shop`, each with its own ids.
let server, scene, shop, document, operations;
before(async () => {
  server = new RecordingServer([]);
  await server.ready();
  [scene, shop] = [await server.hub("scene"), await server.hub("shop")];
  await Promise.all([buildScene(scene, 5), shop.worker("--extras", "--schedule")]);
  document = await (await fetch(`${server.url}/api/openapi.json`)).json();
  operations = Object.entries(document.paths).flatMap(([route, methods]) =>
    Object.entries(methods).map(([method, it]) => ({ ...it, name: `${method.toUpperCase()} ${route}` })));
});
after(cleanUp);

const items = async (hub, route) => (await hub.api("GET", route)).items;
const stepsOf = (hub, id) => items(hub, `/orchestrations/${id}/steps`);
const statusOf = async (...request) => (await server.request(...request)).status;
const rows = (list, ...fields) => list.map((item) => fields.map((field) => item[field]).join(" "));
const resolve = (reference) => reference.split("/").slice(1).reduce((part, key) => part?.[key], document);

function assertHas(actual, expected) {
  assert.deepEqual(Object.fromEntries(Object.keys(expected).map((key) => [key, actual[key]])), expected);
}

async function command(...args) {
  const options = [`--endpoint=http://${server.grpc}`, "--task-hub=scene", "--output=json"];
  return JSON.parse((await execute(DURAHUB, [...args, ...options])).stdout);
}

test("the document describes every operation and parameter, and the page /api lists them", async () => {
  const text = (await (await fetch(`${server.url}/api`)).text()).replace(/<[^>]*>/g, "");
  for (const { name, summary, parameters } of operations) {
    assert.ok(summary, `${name} has no summary`);
    assert.ok(text.includes(`${name} ${summary.replaceAll("`", "")}`), `the page lacks ${name}`);
    for (const it of parameters) assert.ok(it.description, `${it.name} of ${name} has no description`);
  }
  const references = [...JSON.stringify(document).matchAll(/"\$ref":"(.*?)"/g)].map((match) => match[1]);
  assert.ok(references.length > 0);
  assert.deepEqual(references.filter((reference) => !resolve(reference)), []);
});

/** Returns one line for each operation and type: a name, " = ", and words on which a client may rely. */
function describeApi() {
  const typeOf = (it) => it.$ref?.split("/").pop() ?? it.oneOf?.map(typeOf).sort().join("|")
    ?? [it.type ?? "any"].flat().join("|") + [it.items, it.additionalProperties].filter(Boolean).map(inBrackets);
  const inBrackets = (it) => `<${typeOf(it)}>`;
  const bodyOf = (it) => Object.values(it.content ?? {}).map(({ schema }) => `:${typeOf(schema)}`);
  const ofOperations = operations.map(({ name, parameters, requestBody, responses }) => [name.replace("/api/v1", ""), [
    ...parameters.filter((it) => it.in !== "path").map((it) => it.name + (it.required ? "!" : "")),
    ...(requestBody ? [`body${bodyOf(requestBody)}`] : []),
    ...Object.entries(responses).filter(([status]) => status < 300).map(([status, it]) => status + bodyOf(it)),
  ]]);
  const ofTypes = Object.entries(document.components.schemas).map(([name, it]) => {
    const field = ([key, type]) => `${key}${it.required?.includes(key) ? "!" : ""}:${typeOf(type)}`;
    return [name, it.enum ?? (it.properties ? Object.entries(it.properties).map(field) : [typeOf(it)])];
  });
  return [...ofOperations, ...ofTypes].map(([name, words]) => `${name} = ${words.join(" ")}`);
}

/** Returns the parts of `lines` that `others` lack, as lines of at most 120 columns. */
function difference(lines, others) {
  const split = (line) => line.split(" = ").map((part, index) => (index === 0 ? part : part.split(" ")));
  const known = new Set(others.map(split).flatMap(([name, words]) => words.map((word) => `${name} ${word}`)));
  return lines.map(split).flatMap(([name, words]) => {
    const rest = words.filter((word) => !known.has(`${name} ${word}`)).join(" ");
    return (rest.match(new RegExp(`\\S.{0,${116 - name.length}}(?= |$)`, "g")) ?? []).map((it) => `${name} = ${it}`);
  });
}

/** Whether the section Removed of the newest release has the route or the type of a line as code. */
function isNamedInChangelog(line) {
  const release = fs.readFileSync(path.join(SOURCES, "../../../CHANGELOG.md"), "utf8").split("\n## ")[1];
  const removed = release.split("\n### ").find((section) => section.startsWith("Removed")) ?? "";
  return removed.includes(`\`${line.split(" = ")[0]}\``);
}

test("version 1 loses only routes and fields that the changelog names", () => {
  const [file, current] = [path.join(SOURCES, "api-v1.txt"), describeApi()];
  const promised = () => fs.readFileSync(file, "utf8").split("\n").filter((line) => /^\w/.test(line));
  assert.deepEqual(difference(promised(), current).filter((line) => !isNamedInChangelog(line)), []);
  if (process.env.UPDATE_GOLDENFILES === "1") {
    for (const line of difference(current, promised())) fs.appendFileSync(file, `${line}\n`);
  }
  const added = difference(current, promised());
  assert.equal(added.length, 0, `set UPDATE_GOLDENFILES=1 to add these lines to api-v1.txt:\n${added.join("\n")}`);
});

test("a task hub can be created, configured and deleted", async () => {
  const hub = await server.hub("brief");
  const names = async () => rows(await items(server, "/hubs"), "name");
  assert.ok((await names()).includes("brief"));
  await hub.api("PATCH", "/retention", { completed: 3_600_000, failed: 7_200_000 });
  await hub.api("PATCH", "/retention", { failed: null });
  const { completed, failed } = (await hub.api("GET", "")).hub.retention;
  assert.deepEqual([completed, failed.isDefault], [{ milliseconds: 3_600_000, isDefault: false }, true]);
  await hub.api("PATCH", "/settings", { "keep-failed": "2d" });
  assert.deepEqual((await hub.api("GET", "")).hub.settings["keep-failed"], { value: "2d", isDefault: false });
  await hub.api("DELETE", "");
  assert.ok(!(await names()).includes("brief"));
});

test("a file and a rule can be previewed, applied and read", async () => {
  const file = async (method, query = "", body = undefined) => {
    const answer = await fetch(`${server.url}/api/v1/hubs/filed/file${query}`, { method, body });
    if (answer.ok) successes.add(`${method} /api/v1/hubs/filed/file`);
    return answer;
  };
  const text = "[activities.charge]\nconcurrent = 5\n";
  const preview = await (await file("PUT", "?dryRun=true", text)).json();
  assert.equal(await statusOf("GET", "/hubs/filed"), 404);
  assert.deepEqual((await (await file("PUT", "", text)).json()).changes, preview.changes);
  assert.ok((await (await file("GET")).text()).includes(text));

  const route = "/hubs/filed/rules?kind=activity&name=charge";
  const values = async () => rows((await server.api("GET", route)).rules, "option", "value");
  await server.api("PATCH", `${route}&dryRun=true`, { concurrent: "7" });
  assert.deepEqual(await values(), ["concurrent 5"]);
  await server.api("PATCH", route, { concurrent: "7" });
  assert.deepEqual(await values(), ["concurrent 7"]);
});

test("a script can see what retention, a freeze, a replay and the clock would meet", async () => {
  // The other tests need a clock that has not moved.
  const own = new RecordingServer([]);
  await own.ready();
  const hub = await own.hub("idle");
  await hub.start("ended", "Echo");
  await hub.api("POST", "/orchestrations/ended/terminate");
  await hub.untilStatus("ended", "terminated");
  const before = Date.now();
  const { now } = await own.api("POST", "/time/advance", { milliseconds: 1000 });
  assert.ok(Date.parse(now) >= before + 1000, now);
  const expiring = async (time) => (await hub.api("POST", "/settings/preview", { "keep-terminated": time })).count;
  assert.deepEqual([await expiring("1s"), await expiring("1d")], [1, 0]);
  assert.equal((await hub.api("GET", "/orchestrations/ended/retention")).text, null);
  assertHas(await hub.api("GET", "/work"), { workers: [], runningItems: 0 });
  assert.deepEqual((await hub.api("GET", "/orchestrations/ended/held-turn")).newEvents, []);
});

test("a limit can be set, paused, resumed and lifted", async () => {
  const [hub, route] = [await server.hub("limited"), "/limits/activity/Charge*"];
  const state = async () => (await items(hub, "/limits")).map((it) => [it.name, it.perTag, it.isPaused, it.settings.concurrent]);
  for (const [method, path, body, expected] of [
    ["PUT", "", { concurrent: 3 }, [["charge*", "tenant", false, 3]]],
    ["POST", "/pause", undefined, [["charge*", "tenant", true, 0]]],
    ["POST", "/resume", undefined, [["charge*", "tenant", false, 3]]],
    ["DELETE", "", undefined, []],
  ]) {
    await hub.api(method, `${route}${path}?perTag=tenant`, body);
    assert.deepEqual(await state(), expected);
  }
});

test("the server retries an activity, and a resend begins its next attempt", async () => {
  const [hub, rule] = [await server.hub("retried"), { retryForMilliseconds: -1, retryExcept: ["Declined"] }];
  await hub.worker();
  await hub.api("PUT", "/limits/activity/*", rule);
  assertHas((await items(hub, "/limits"))[0].settings, rule);
  await hub.start("ship", "ShipFlow", { fail: "BookCarrier" });
  const retries = await hub.untilLongPause("ship", "BookCarrier");
  assertHas(retries, { failures: 9, errorType: "builtins.TimeoutError" });
  const [{ retrying }] = await search(hub, "retrying:yes step:BookCarrier error:TimeoutError");
  assertHas(retrying.serverRetries, { failures: 9, since: retries.since, nextAttemptAt: retries.nextAttemptAt });
  assert.deepEqual(rows(await items(hub, "/orchestrations/ship/waiting"), "kind", "name"), ["retry BookCarrier"]);

  await hub.api("PUT", "/limits/activity/*", { retryForMilliseconds: 0 });
  assert.deepEqual(await hub.api("POST", "/activities/PrintLabel/resend"), { count: 0 });
  assert.deepEqual(await hub.api("POST", "/activities/book*/resend"), { count: 1 });
  await hub.untilStatus("ship", "failed");
  assertHas((await stepsOf(hub, "ship"))[1], { state: "failed", attempts: 10, serverRetries: undefined });
});

test("a failed handler is due until it is waived", async () => {
  const hub = await server.hub("waived");
  await hub.worker();
  const [input, tags] = [JSON.stringify({ fail: "BookCarrier" }), { "durahub.handler-of": "order" }];
  await hub.api("PUT", "/orchestrations/undo", { name: "ShipFlow", input, tags });
  await hub.untilStatus("undo", "failed");
  assert.deepEqual(idsOf(await search(hub, "due:yes")), ["undo"]);
  await hub.api("POST", "/orchestrations/undo/waive");
  assert.deepEqual(idsOf(await search(hub, "due:yes")), []);
  assertHas((await hub.instance("undo")).ending, { isWaived: true, isDue: false });
});

test("a repair does what its preview says, and its attempt tries an instance once", async () => {
  const hub = await server.hub("repaired");
  await hub.worker();
  await hub.start("ship", "ShipFlow", { fail: "BookCarrier" });
  await hub.untilStatus("ship", "failed");
  const { attempt, groups } = await hub.api("GET", "/orchestrations/ship/repair?startOver=true");
  assertHas(groups[0], { treatment: "continues", count: 1, instanceIds: ["ship"] });
  assertHas(await hub.api("POST", "/orchestrations/ship/repair", { attempt }), { groups, changes: 1, isWaiting: false });
  await hub.untilStatus("ship", "failed");
  const second = await hub.api("POST", "/orchestrations/ship/repair", { attempt });
  assertHas(second.groups[0], { treatment: "needsPerson", reason: "failedAgain" });
});

test("a count and a download have the instances of the list", async () => {
  const listed = await items(scene, "/orchestrations?q=name:invoice");
  assert.deepEqual(await scene.api("GET", "/count?q=name:invoice"), { count: 3, next: null });
  assert.deepEqual(await scene.api("GET", "/export?q=name:invoice"), listed);
});

test("a repeated start has no effect, and a different start with the same id is refused", async () => {
  for (const [method, id, headers] of [["PUT", "/once", {}], ["POST", "", { "idempotency-key": "key" }]]) {
    const start = (input) => server.request(method, `/hubs/shop/orchestrations${id}`, { name: "Echo", input }, headers);
    const answers = await Promise.all([start("1"), start("1"), start("1")]);
    assert.deepEqual(answers.map((it) => it.status).sort(), [200, 200, 201]);
    const ended = await shop.untilStatus(answers[0].body.instanceId, "completed");
    assertHas(await start("1"), { status: 200, body: answers[0].body });
    assertHas((await start("2")).body, { status: 409, code: "ALREADY_EXISTS" });
    assert.deepEqual(await shop.instance(ended.instanceId), ended);
  }
  const withoutKey = () => shop.api("POST", "/orchestrations", { name: "Echo" });
  assert.notDeepEqual(await withoutKey(), await withoutKey());
});

test("an orchestration can be suspended, resumed, notified and restarted", async () => {
  const id = "a/b+c%2F ?..";
  await shop.start(id, "Approval");
  const { executionId } = await shop.untilStatus(id, "running");
  for (const [route, body, status] of [
    ["/suspend", { reason: "lunch" }, "suspended"],
    ["/resume", undefined, "running"],
    ["/events/approve", { input: "12900000000000017" }, "completed"],
  ]) {
    await shop.api("POST", `/orchestrations/${encodeURIComponent(id)}${route}`, body);
    await shop.untilStatus(id, status);
  }
  await shop.untilStatus((await shop.instance(id, "POST", "/restart", { newId: true })).instanceId, "running");
  assert.equal(await shop.instance(id, "GET", "/payloads/output"), "12900000000000017");
  assert.equal((await shop.instance(id, "GET", "/steps/0")).input, "lunch");
  assert.deepEqual(await shop.instance(id, "POST", "/restart"), { instanceId: id });
  assert.notEqual((await shop.untilStatus(id, "running")).executionId, executionId);
});

test("an orchestration can be reset after a preview, and its timer can be fired", async () => {
  await shop.start("again", "Reminder", 3600);
  const old = await shop.untilStatus("again", "running");
  await shop.instance("again", "POST", "/steps/0/control", { action: "fire" });
  await shop.untilStatus("again", "completed");
  const { revision, steps } = await shop.api("GET", "/orchestrations/again/preview?to=Timer");
  assert.deepEqual(rows(steps, "effect", "name", "step"), ["runsAgain Timer 0"]);
  const reset = () => statusOf("POST", "/hubs/shop/orchestrations/again/reset", { to: "0", revision });
  assert.deepEqual([await reset(), await reset()], [204, 409]);
  assert.deepEqual(rows(await items(shop, "/orchestrations/again/executions"), "status"), ["completed", "running"]);
  const earlier = await items(shop, `/orchestrations/again/steps?execution=${old.executionId}`);
  assert.deepEqual(rows(earlier, "kind", "state"), ["timer completed"]);
});

test("a tree can be terminated and purged", async () => {
  await shop.start("tree", "Parent", "Approval");
  await shop.untilStatus("tree:child", "running");
  assert.deepEqual(idsOf(await items(shop, "/orchestrations/tree/children")), ["tree:child"]);
  await shop.instance("tree", "POST", "/terminate", { output: "1", recursive: true });
  assert.equal((await shop.untilStatus("tree", "terminated")).output, "1");
  await shop.untilStatus("tree:child", "terminated");
  await shop.api("DELETE", "/orchestrations/tree?recursive=true");
  assert.deepEqual(await search(shop, "id:tree*"), []);
});

test("a cancel ends an instance with its reason", async () => {
  await shop.start("unwanted", "Approval");
  await shop.instance("unwanted", "POST", "/cancel", { reason: "too dear", graceMilliseconds: 1000 });
  assert.equal((await shop.untilStatus("unwanted", "terminated")).ending.reason, "too dear");
});

test("the steps have all kinds", async () => {
  await shop.start("receiver", "Approval");
  await shop.start("sender", "Notify", "receiver");
  await shop.start("timer", "Reminder", 3600);
  await shop.start("rewound", "ShipFlow", { fail: "BookCarrier" });
  await shop.untilStatus("timer", "running");
  await shop.instance("timer", "POST", "/terminate");
  await shop.untilStatus("rewound", "failed");
  await shop.instance("rewound", "POST", "/rewind");
  const kinds = new Set();
  for (const [hub, id, status, ...expected] of [
    [shop, "sender", "completed", "signal completed", "eventSent completed", "timer completed"],
    [shop, "receiver", "completed", "eventReceived completed"],
    [shop, "timer", "terminated", "timer unneeded", "termination completed"],
    [shop, "rewound", "failed", "activity completed", "rewind completed", "activity failed"],
    [scene, "order-failed", "failed", ...Array(4).fill("activity completed"), "child failed"],
    [scene, "transfer-owner", "running", "lock open", "entityCall completed"],
    [scene, "approval-suspended", "suspended", "suspension open"],
  ]) {
    await hub.untilStatus(id, status);
    const steps = await allPages(hub, `/orchestrations/${id}/steps`, { limit: 2 });
    assert.deepEqual(rows(steps, "kind", "state"), expected);
    for (const step of steps) kinds.add(step.kind);
  }
  assert.deepEqual(kinds, new Set(document.components.schemas.StepKind.enum));
  assert.equal((await scene.instance("order-failed:ship", "GET", "/steps/1")).failure.errorMessage,
    "the gateway did not answer");
});

test("a step separates the wait for a worker from the run", async () => {
  assertHas((await stepsOf(scene, "order-stuck")).at(-1), { waitsForWorker: true, worker: null, startedAt: null });
  assertHas((await stepsOf(scene, "order-slow")).at(-1), { waitsForWorker: false, worker: "shop-1", endedAt: null });
  const hub = await server.hub("waited");
  const worker = await hub.worker("--no-activities");
  await hub.start("ship", "ShipFlow", { sleep: { PrintLabel: 0.3 } });
  await until("the activity waits", async () => (await stepsOf(hub, "ship"))[0]?.waitsForWorker);
  await worker.kill();
  const stillWaited = new Date();
  await hub.worker();
  await hub.untilStatus("ship", "completed");
  const [step] = await stepsOf(hub, "ship");
  const [scheduled, started, ended] = [step.scheduledAt, step.startedAt, step.endedAt].map((it) => new Date(it));
  assert.ok(scheduled <= stillWaited && stillWaited <= started && ended - started >= 300, JSON.stringify(step));
});

test("the pages of a history contain each event once", async () => {
  const events = await allPages(scene, "/orchestrations/order-done/history", { limit: 3 });
  assert.deepEqual(events, await items(scene, "/orchestrations/order-done/history"));
  assert.deepEqual(events.map((it) => it.index), [...events.keys()]);
  assert.equal(events.at(-1).event.executionCompleted.result, '"delivered"');
});

test("every filter word selects the same instances in the API and on the command line", async () => {
  const invoices = ["invoice-1", "invoice-2", "invoice-3"];
  const [second, failed] = [await scene.instance("invoice-2"), await scene.instance("order-failed")];
  const cases = {
    "status:suspended,completed name:Approval": ["approval-done", "approval-suspended"],
    "name:Invoice created:-1h ended:-1h": invoices,
    "error:KeyError": invoices,
    "error:builtins.KeyError": invoices,
    "error:TimeoutError": ["order-failed", "order-failed:ship"],
    [`name:Invoice created:${second.createdAt}..`]: ["invoice-2", "invoice-3"],
    [`id:invoice-* created:..${second.createdAt}`]: ["invoice-1"],
    [`error:TimeoutError ended:${failed.completedAt}..`]: ["order-failed"],
    "ended:2020-01-31..2020-02-02": [],
    'id:reminder,"gallery",missing,order': ["gallery", "reminder"],
    "tag:tenant=acme root:yes": ["order-done", "order-failed", "order-stuck"],
    "tag:tenant=other": [],
    "version:2 status:running": ["order-stuck"],
    'version:"" name:OrderFlow': ["order-slow"],
    "root:no": ["order-done:ship", "order-failed:ship"],
    "parent:order-done": ["order-done:ship"],
    "idle:1ms name:Approval": ["approval", "approval-suspended"],
    "idle:1h": [],
    "held:yes": [],
    "retrying:no name:Invoice": invoices,
    'message:"DID NOT answer"': ["order-failed", "order-failed:ship"],
    'custom:"IS reserved" status:running': ["order-slow", "order-stuck"],
    "job:99": [],
    "due:no name:Invoice": invoices,
    "handler:no name:Invoice": invoices,
    "handler:yes": [],
    "cause:deadline": [],
    "step:ChargeCard*,BookCarrier": ["order-failed:ship", "order-slow", "order-stuck"],
  };
  for (const [q, expected] of Object.entries(cases)) {
    const ids = idsOf(await search(scene, q, 2));
    assert.deepEqual([q, ...ids.toSorted()], [q, ...expected]);
    assert.deepEqual([q, ...idsOf((await command("instance", "list", q)).instances)], [q, ...ids]);
  }
  const { detail } = (await server.request("GET", "/hubs/scene/orchestrations?q=x")).body;
  const words = detail.split("each word with")[1].match(/\w+:/g);
  assert.deepEqual(words.filter((word) => !Object.keys(cases).join().includes(word)), []);
});

test("the API and the command line give the same waiting reasons and workers", async () => {
  // The texts contain the length of the wait, which grows between the two reads.
  const stable = (reasons) => rows(reasons.map((it) => ({ ...it, text: it.text.replace(/( \d+ ?[a-z]+)+/g, "") })),
    "kind", "name", "since", "worker", "text");
  for (const [id, kind] of Object.entries({
    "order-stuck": "worker", "order-slow": "result", reminder: "timer", approval: "event", "transfer-next": "lock",
  })) {
    const reasons = await items(scene, `/orchestrations/${id}/waiting`);
    assert.equal(reasons[0].kind, kind);
    assert.deepEqual(stable((await command("instance", "get", id)).waitingFor), stable(reasons));
  }
  const [workers, listed] = [await items(scene, "/workers"), await command("worker", "list")];
  const fields = ["name", "address", "sdk", "identity", "node", "connectedAt"];
  assert.deepEqual(rows(workers, "name"), ["shop-1"]);
  assert.deepEqual(rows(listed.workers, ...fields), rows(workers, ...fields));
  assert.deepEqual(listed.workers[0].activities, workers[0].slots.activity);
});

test("a page token stays valid while instances are purged and created, and the counts follow", async () => {
  const hub = await server.hub("pages");
  await hub.python("failing.py");
  for (const q of ["", "ended:-1h", "id:Old*"]) {
    for (const id of await startMany(hub, "Old", 20)) await hub.untilStatus(id, "failed");
    const all = idsOf(await search(hub, q));
    const first = await hub.api("GET", `/orchestrations?limit=5&q=${q}`);
    assert.deepEqual(idsOf(first.items), all.slice(0, 5));
    for (const id of all.slice(3, 7)) await hub.instance(id, "DELETE");
    await hub.start("new", "New");
    await hub.untilStatus("new", "failed");
    assert.deepEqual(idsOf(await allPages(hub, "/orchestrations", { q, limit: 5, page: first.next })), all.slice(7));
    assert.equal((await search(hub, ""))[0].instanceId, "new");
    await hub.instance("new", "DELETE");
    await assertCountsEqualLists(hub);
  }
});

test("the counts equal the lists, also after an instance was replaced under another name", async () => {
  await assertCountsEqualLists(scene);
  const hub = await server.hub("counts");
  await hub.start("one", "First");
  await hub.start("one", "Second", 1, { replace: ["pending", "terminated"] });
  assert.deepEqual(rows(await search(hub, ""), "name"), ["Second"]);
  await assertCountsEqualLists(hub);
});

test("a task hub reports its failures, its charts, and names that are unclaimed or refused", async () => {
  assert.deepEqual(rows((await scene.api("GET", "/failures")).groups, "name", "errorType", "count").sort(),
    ["Invoice builtins.KeyError 3", "OrderFlow builtins.TimeoutError 1", "ShipFlow builtins.TimeoutError 1"]);
  assert.deepEqual((await scene.api("GET", `/failures?since=${new Date().toISOString()}`)).groups, []);
  assert.deepEqual(rows((await scene.api("GET", "/health?only=bookcarrier")).names, "name", "runs", "failed"), ["BookCarrier 2 1"]);
  await until("the chart has five failures", async () =>
    (await scene.api("GET", "/series?range=1h")).points.reduce((sum, point) => sum + point.failed, 0) === 5);
  assert.deepEqual(rows(await items(scene, "/unclaimed"), "name", "similarName"), ["ChargeCard2 ChargeCard"]);
  const hub = await server.hub("mail");
  await hub.worker("--other-application", "--unfiltered");
  await hub.start("lost", "Echo");
  const refused = await until("the worker refuses the name", async () => (await items(hub, "/refused"))[0]);
  assertHas(refused, { worker: "mail-1", kind: "orchestrator", name: "Echo", count: 1, instanceId: "lost" });
});

test("an entity receives a signal once for each key, and can be listed and purged", async () => {
  const route = "/hubs/shop/entities/@account@keys";
  for (const input of ["1", "1", "10"]) {
    assert.equal(await statusOf("POST", `${route}/signals/add`, { input }, { "idempotency-key": input }), 204);
  }
  const state = async () => (await server.request("GET", route)).body.state;
  await until("the last signal arrives", async () => (await state()) >= 10);
  assert.equal(await state(), "11");
  assert.deepEqual(rows(await items(shop, "/entities?prefix=@account@k"), "entityId"), ["@account@keys"]);
  await server.api("DELETE", route);
  await until("the state disappears", async () => !(await state()));
  const [lock] = await items(scene, "/locks");
  assert.deepEqual(idsOf([lock.owner, ...lock.waiting]), ["transfer-owner", "transfer-next"]);
});

test("a call of an entity has an answer, which can be read again", async () => {
  const call = await shop.api("POST", "/entities/@account@called/calls/add", { input: '"no number"' });
  assertHas({ ...call, ...call.failure }, { status: "failed", errorType: "builtins.TypeError" });
  assert.deepEqual(await shop.api("GET", `/entities/@account@called/answers/${call.callId}`), call);
});

test("a schedule can be paused, resumed and deleted", async () => {
  assertHas((await items(shop, "/schedules"))[0], { scheduleId: "nightly", orchestrationName: "Echo" });
  for (const [method, route, state] of [["POST", "/pause", "paused"], ["POST", "/resume", "active"], ["DELETE", ""]]) {
    await shop.api(method, `/schedules/nightly${route}`);
    await until(`the schedule is ${state}`, async () => (await items(shop, "/schedules"))[0]?.state === state);
  }
});

test("a schedule of the server can be created, triggered, backfilled, paused, resumed and deleted", async () => {
  const route = "/server-schedules/yearly";
  const settings = { cron: ["@yearly"], zone: "Asia/Tokyo", orchestration: "Echo", input: "7", overlap: "allow" };
  await shop.api("PUT", route, settings);
  const created = await shop.api("GET", route);
  assertHas(created.settings, settings);
  assert.deepEqual(created.nextTimes.map((time) => time.slice(4, 19)), Array(5).fill("-12-31T15:00:00"));
  const { instanceId } = await shop.api("POST", `${route}/trigger`, {});
  assert.equal((await shop.untilStatus(instanceId, "completed")).output, "7");
  const period = { from: "2020-01-01T00:00:00Z", to: "2022-01-01T00:00:00Z", atOnce: true };
  assertHas(await shop.api("POST", `${route}/backfill`, period), { started: 2, instanceId: "yearly-2020-12-31T15:00:00Z" });
  await until("all runs complete", async () =>
    rows((await shop.api("GET", route)).runs, "status").join() === "completed,completed,completed");
  for (const [change, isPaused] of [["pause", true], ["resume", false]]) {
    await shop.api("POST", `${route}/${change}`);
    assertHas((await items(shop, "/server-schedules"))[0], { name: "yearly", isPaused });
  }
  await shop.api("DELETE", route);
  assert.deepEqual(await items(shop, "/server-schedules"), []);
});

test("a dry run creates no job, and a job can be paused, resumed and stopped", async () => {
  const hub = await server.hub("jobs");
  await startMany(hub, "Approval", 60);
  const request = { action: "terminate", q: "name:Approval", rate: 1 };
  assertHas(await hub.api("POST", "/jobs", { ...request, dryRun: true }), { affected: 60, isExact: true });
  assert.deepEqual(await hub.api("POST", "/jobs", request), { number: 1 });
  for (const [change, phase] of [["pause", /paused/], ["resume", /waiting|running/], ["stop", /stopped/]]) {
    await hub.api("POST", `/jobs/1/${change}`);
    assert.match((await hub.api("GET", "/jobs/1")).phase, phase);
  }
  assertHas((await items(hub, "/jobs"))[0], { ...request, matches: 60, createdBy: "anonymous" });
});

test("a single node reports itself and the caller", async () => {
  assert.deepEqual(await server.api("GET", "/me"), { name: "anonymous", roles: ["admin@*"], expiresAt: null });
  for (const [change, state] of [["drain", "draining"], ["undrain", "active"]]) {
    await server.api("POST", `/cluster/nodes/1/${change}`);
    await until(`the node is ${state}`, async () => (await server.api("GET", "/cluster")).nodes[0].state === state);
  }
  await server.api("POST", "/cluster/partitions/1/lead", { node: 1 });
  const { nodes, partitions } = await server.api("GET", "/cluster");
  assert.deepEqual(rows(nodes, "node", "state", "leaders"), [`1 active ${partitions.length}`]);
});

test("an error is a problem that names the field and links to its explanation", async () => {
  const reference = await (await fetch(`${server.url}/api`)).text();
  const codes = { 400: "INVALID_ARGUMENT", 404: "NOT_FOUND", 405: "UNIMPLEMENTED", 409: "FAILED_PRECONDITION" };
  for (const [status, field, method, route, request] of [
    [400, "q", "GET", "/orchestrations?q=status:done"],
    [400, "q", "GET", "/orchestrations?q=root:yes&q=root:no"],
    [400, "limit", "GET", "/orchestrations?limit=1001"],
    [400, "page", "GET", "/orchestrations?page=nonsense"],
    [400, "page", "GET", "/entities?page=nonsense"],
    [400, "name", "POST", "/orchestrations", { name: "" }],
    [400, "version", "POST", "/orchestrations", { name: "Echo", version: {} }],
    [400, "shiftTimers", "POST", "/orchestrations/approval/suspend", { shiftTimers: true }],
    [400, "body", "POST", "/orchestrations", ["Echo"]],
    [400, "body", "POST", "/jobs", { action: "purge" }],
    [400, "event", "POST", "/jobs", { action: "raise", q: "id:*" }],
    [400, "q", "POST", "/jobs", { action: "purge", q: " " }],
    [400, "rate", "POST", "/jobs", { action: "purge", q: "id:*", rate: 0 }],
    [400, "cron", "PUT", "/server-schedules/a", { cron: ["61 * * * *"], orchestration: "Echo" }],
    [400, "zone", "PUT", "/server-schedules/a", { cron: ["@daily"], zone: "Mars", orchestration: "Echo" }],
    [400, "retryFor", "PUT", "/limits/activity/a", { retryForMilliseconds: 999 }],
    [400, "retryExcept", "PUT", "/limits/activity/a", { retryExcept: [""] }],
    [404, null, "GET", "/server-schedules/missing"],
    [404, null, "GET", "-missing"],
    ...["/missing", "/jobs/9", "/entities/@a@b", "/orchestrations/gallery/steps/9"].map((it) => [404, null, "GET", it]),
    ...["", "/steps", "/waiting", "/history"].map((it) => [404, null, "GET", `/orchestrations/missing${it}`]),
    ...["suspend", "terminate", "restart", "events/a"].map((it) => [404, null, "POST", `/orchestrations/none/${it}`]),
    [404, null, "DELETE", "/orchestrations/missing"],
    [405, null, "PUT", "/workers"],
    [409, null, "DELETE", "/orchestrations/approval"],
    [409, null, "POST", "/orchestrations/gallery/rewind"],
  ]) {
    const { body, headers, status: http } = await server.request(method, `/hubs/scene${route}`, request);
    assertHas({ ...body, route, http }, { route, http: status, status, field, code: codes[status] });
    assert.equal(headers.get("content-type"), "application/problem+json");
    assert.ok(body.title && body.detail && reference.includes(`id="${body.type.replace("/api#", "")}"`), route);
  }
});

test("every operation refuses an unknown parameter and an unknown field", async () => {
  await server.hub("1");
  for (const { name, requestBody } of operations) {
    const [method, route] = name.replace("/api/v1", "").replace(/{\w+}/g, "1").split(" ");
    const answers = [await server.request(method, `${route}?colour=red`)];
    const query = route.endsWith("/rules") ? "?kind=activity&name=a" : "";
    if (method !== "GET") answers.push(await server.request(method, route + query, { colour: "red" }));
    // The errors of a file name its lines, and those of a rule name its flags.
    const inBody = route.endsWith("/file") ? null : query ? "--colour" : "colour";
    const fields = ["colour", requestBody ? inBody : "body"];
    answers.forEach(({ body }, index) => assertHas({ ...body, name }, { name, status: 400, field: fields[index] }));
  }
});

/** Returns the names of the operations that none of `calls` has used. A call is a method and a path. */
function uncalled(calls) {
  const wasCalled = (name) => [...calls].some((call) => call.match(`^${name.replace(/{\w+}/g, "[^/]+")}$`));
  return rows(operations, "name").filter((name) => !wasCalled(name));
}

test("the tests above have called every operation successfully", () => assert.deepEqual(uncalled(successes), []));

test("schemathesis finds no server error, and no answer that the document lacks", async () => {
  const [hub, cwd] = [await server.hub("fuzz"), temporaryFolder()];
  await buildScene(hub, 5);
  await hub.start("with-timer", "Reminder", 3600);
  await hub.untilStatus("with-timer", "running");
  await hub.api("POST", "/jobs", { action: "resume", q: "name:Invoice" });
  await hub.api("PUT", "/server-schedules/yearly", { cron: ["@yearly"], orchestration: "Echo" });
  await server.request("POST", "/hubs/fuzz/entities/@account@fuzz/calls/add", { input: 1 }, { "idempotency-key": "fuzz" });
  const fuzz = async (selection) => {
    const args = [
      `--config-file=${path.join(SOURCES, "schemathesis.toml")}`, "run", `${server.url}/api/openapi.json`, selection,
      "--checks=not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance",
      `--url=${server.url}`, "--seed=20", "--max-examples=8", "--phases=examples,coverage,fuzzing",
      "--suppress-health-check=all", "--request-timeout=60", "--report=har", "--report-har-path=calls.har",
    ];
    await execute(path.join(TOOLS, "schemathesis/bin/schemathesis"), args, { cwd })
      .catch((error) => assert.fail(`${error.message}\n${error.stdout}`));
    return JSON.parse(fs.readFileSync(path.join(cwd, "calls.har"))).log.entries
      .filter(({ response }) => response.status < 300)
      .map(({ request }) => `${request.method} ${new URL(request.url).pathname}`);
  };
  // The reads come first, because the other operations destroy the examples.
  const missed = uncalled([...(await fuzz("--include-method=GET")), ...(await fuzz("--exclude-method=GET"))]);
  // The scene has no handler to waive. The commands' tests read that answer.
  const hasBody = ({ operationId, responses }) => operationId !== "waive_handler" && (responses[200] ?? responses[201]);
  assert.deepEqual(rows(operations.filter(hasBody), "name").filter((name) => missed.includes(name)), []);
});
