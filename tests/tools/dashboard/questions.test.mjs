// The pages answer the questions of their users (acceptance criteria 1 and 7 of the dashboard), and stay small.

import assert from "node:assert/strict";
import fs from "node:fs";
import path from "node:path";
import { after, test } from "node:test";
import { MODES, button, follow, link, listedIds, loading, shows, startMany } from "./reading.mjs";
import { buildScene } from "./scene.mjs";
import { Hub, Server, TOOLS, cleanUp, launchBrowser, startProcess, temporaryFolder } from "./support.mjs";
import { until, withPage } from "./support.mjs";

after(cleanUp);
const [server, browser] = await Promise.all([Server.start(), launchBrowser()]);
const [shop, shared, long] = await Promise.all(["shop", "shared", "long"].map((name) => server.hub(name)));
const [longIds] = await Promise.all([startMany(long, "row", 120, "Echo"), buildScene(shop), shareHub()]);

/** Connects two applications without work item filters. The mail worker comes first, so it receives the order. */
async function shareHub() {
  await shared.worker("--other-application", "--unfiltered");
  await shared.start("order-refused", "OrderFlow");
  await shared.untilStatus("order-refused", "failed");
  await shared.worker("--unfiltered");
}

const pageTest = (name, body, options = {}) => test(name, () => withPage(browser, options, body));
const untilPageHas = (url, text) => until(text, async () => (await (await fetch(url)).text()).includes(text));
const stepNames = (page) => page.locator("#steps a.step").allInnerTexts();

async function enter(field, text) {
  await field.fill(text);
  await loading(field.page(), () => field.press("Enter"));
}

async function download(target) {
  const [file] = await Promise.all([target.page().waitForEvent("download"), target.click()]);
  return fs.readFileSync(await file.path(), "utf8");
}

test("The banner names the dashboard.", async () => {
  const [, url] = (await server.process.lineWith("  Dashboard ")).trim().split(/ +/);
  assert.equal(new URL(url).port, new URL(server.url).port);
  assert.match(await (await fetch(url)).text(), /<h1>Task hubs/);
});

test("Links to the emulator and to the managed dashboard lead to the same pages.", async () => {
  const hub = await server.hub("links");
  const ids = ["plain", "nightly-2026-01-31T08:00:00+00:00", "a/b", "50%?"];
  for (const id of ids) await hub.start(id, "Echo");
  const titleOf = async (route) => {
    assert.equal((await fetch(server.url + route, { redirect: "manual" })).status, 302, route);
    return (await (await fetch(server.url + route)).text()).match(/<title>(.*?) · links · Durahub/)?.[1];
  };
  assert.equal(await titleOf("/?taskhub=links"), "Overview");
  for (const [subscription, scheduler] of [["local", "emulator"], ["default", "default"], ["any", "words"]]) {
    const base = `/subscriptions/${subscription}/schedulers/${scheduler}/taskhubs/links`;
    for (const end of ["", "/"]) assert.equal(await titleOf(base + end), "Overview");
    assert.equal(await titleOf(`${base}/orchestrations`), "Orchestrations");
    for (const id of ids) assert.equal(await titleOf(`${base}/orchestrations/${encodeURIComponent(id)}`), id);
  }
});

pageTest("A worker that names a missing task hub causes a line that offers to create the hub.", async (page) => {
  const own = await Server.start("--task-hubs=orders");
  const worker = await new Hub(own, "ordres").python("shop.py");
  await page.goto(own.url);
  await shows(page, "h1", /^Task hub orders$/);
  await shows(page, "#attention", /A worker asked for task hub ordres, which does not exist\. Similar name: orders\./);
  await follow(link(page, "Create ordres ›"));
  await follow(button(page, "Create"));
  await shows(page, "h1", /^Task hub ordres$/);
  assert.equal(await page.innerText("#attention"), "");
  await Promise.all([worker.kill(), own.process.kill()]);
});

for (const [language, command, file, program] of [
  ["Python", "python", "worker.py", path.join(TOOLS, "python/bin/python")],
  ["JavaScript", "node", "worker.mjs", process.execPath],
]) {
  pageTest(`The program ${file} on the page of an empty task hub runs the first orchestration.`, async (page) => {
    const [hub, folder] = [await server.hub(command), temporaryFolder()];
    const code = (label) => page.locator(".block", { hasText: label }).locator("pre").innerText();
    await page.goto(hub.url);
    await shows(page, "main", /0 workers are connected.*has no orchestrations yet.*run durahub demo/);
    await follow(link(page, language));
    const connection = `Endpoint=http://${server.grpc};TaskHub=${command};Authentication=None`;
    assert.equal(await code("Connection string"), connection);
    fs.symlinkSync(path.join(TOOLS, "javascript/node_modules"), path.join(folder, "node_modules"));
    fs.writeFileSync(path.join(folder, file), await code(`${command} ${file}`));
    const worker = startProcess(program, [path.join(folder, file)]);
    await link(page, "Start greet…").click();
    await follow(button(page, "Start"));
    await shows(page, "#panel", /Output.*"Hello, Tokyo!"/);
    await follow(link(page, "Overview"));
    await shows(page, "main", /1 worker is connected.*1 completed/);
    await worker.kill();
  });
}

pageTest("Each filter word selects its instances.", async (page) => {
  const invoices = ["invoice-1", "invoice-2", "invoice-3"];
  await page.goto(`${shop.url}/orchestrations`);
  for (const [filter, ids] of Object.entries({
    "status:failed,suspended root:yes": ["approval-suspended", ...invoices, "order-failed"],
    "id:order-f*": ["order-failed", "order-failed:ship"],
    "name:OrderFlow version:2 ended:-1h": ["order-done", "order-failed"],
    "error:KeyError created:-1h": invoices,
    "created:2020-01-31..2020-02-02": [],
    "tag:tenant=acme status:running": ["order-stuck"],
    "parent:order-done": ["order-done:ship"],
  })) {
    await enter(page.getByLabel("Filter"), filter);
    assert.deepEqual((await listedIds(page)).sort(), ids, filter);
  }
  for (const [text, filter] of [["invoice", "name:Invoice"], ["failed", "status:failed"], ["ord", "id:ord*"]]) {
    await enter(page.locator("#search"), text);
    assert.equal(await page.getByLabel("Filter").inputValue(), filter);
  }
  await enter(page.getByLabel("Filter"), "status:broken");
  await shows(page, "main .problem", /broken/);
  assert.equal(await page.getByLabel("Filter").inputValue(), "status:broken");
}, { failedLoads: true });

pageTest("The browser keeps a saved view until the user deletes it.", async (page) => {
  await page.goto(`${shop.url}/orchestrations?q=name:Gallery`);
  await page.getByText("Save view").click();
  await page.getByLabel("Name of the view").fill("Pictures");
  await button(page, "Save").click();
  await follow(link(page, "All"));
  await follow(link(page, "Pictures"));
  assert.deepEqual(await listedIds(page), ["gallery"]);
  await button(page, "Delete the view Pictures").click();
  await page.reload();
  assert.equal(await link(page, "Pictures").count(), 0);
});

pageTest("Keys open pages and copy a link with fixed times, until the user switches them off.", async (page) => {
  const { keyboard } = page;
  await page.goto(`${shop.url}/orchestrations?q=name:ShipFlow+status:failed+ended:-1h`);
  await keyboard.type("y/");
  await keyboard.press("ControlOrMeta+v");
  assert.match(new URL(await page.inputValue("#search")).searchParams.get("q"), /ended:\d{4}-/);
  await page.goto(await page.inputValue("#search"));
  for (const [keys, title] of [["j\n", /^ShipFlow order-failed/], ["u", /^OrderFlow/], ["gj", /^Jobs$/]]) {
    await loading(page, () => keyboard.type(keys));
    await shows(page, "h1", title);
  }
  await keyboard.press("?");
  await button(page, "Close").click();
  await page.getByText("Menu").click();
  await page.selectOption("[data-setting=keys]", "off");
  await page.press("[data-setting=keys]", "Escape");
  await keyboard.press("/");
  assert.equal(await page.innerText(":focus"), "Menu");
});

pageTest("Pages, style and script stay within their limits of size and requests.", async (page) => {
  const loads = () => page.evaluate(() => performance.getEntries()
    .filter((it) => "transferSize" in it && it.initiatorType !== "fetch").map((it) => it.toJSON()));
  const assertSize = (files, plain, compressed) => {
    for (const [field, limit] of [["decodedBodySize", plain], ["encodedBodySize", compressed]]) {
      const size = files.reduce((sum, file) => sum + file[field], 0);
      assert.ok(size > 0 && size <= limit, `${files[0]?.name}: ${field} is ${size}`);
    }
  };
  await page.goto(shop.url);
  const first = await loads();
  assert.ok(first.length <= 5);
  assertSize(first.filter((it) => /\.(css|js)$/.test(it.name)), 50_000, 16_000);
  const instances = ["order-failed", "gallery?open=.g0:0", "gallery?tab=history", "gallery?tab=events"];
  for (const url of [
    ...["", "?range=24h", "?table=1", "/health", "/entities", "/schedules", "/workers", "/start"].map((it) => shop.url + it),
    ...instances.map((it) => `${shop.url}/orchestrations/${it}`),
    ...["/hubs", "/hubs/long/orchestrations", "/cluster", "/api", "/api?types=1"].map((it) => server.url + it),
  ]) {
    await page.goto(url);
    const sent = (await loads()).filter((it) => it.transferSize > 0);
    assert.deepEqual(sent.map((it) => it.name), [url]);
    assertSize(sent, 120_000, 20_000);
  }
});

/** Opens the overview for a user who may click twice. A search counts as one click. */
async function userAt(page, hub) {
  let clicks = 0;
  const counted = (action) => (argument) => (assert.ok(++clicks <= 2, "a third click is needed"), action(argument));
  await page.goto(hub.url);
  return {
    page,
    search: counted((text) => enter(page.locator("#search"), text)),
    click: counted((target) => target.click()),
    open: counted((name) => follow(link(page, name))),
    sees: (selector, pattern) => shows(page, selector, pattern),
  };
}

/** Each entry has a question, the way to its answer, and the task hub if it is not `shop`. */
const QUESTIONS = [
  ...Object.entries({
    "order-stuck": /^Activity ChargeCard2 has waited for a worker for \d.*No connected worker handles this name\./,
    "approval": /^Waiting for an external event.*Approval has received approve before/,
    "approval-suspended": /^Suspended for \d.*the customer has asked for time/,
    "transfer-next": /^Waiting for the lock of @account@42.*transfer-owner has held it for \d/,
  }).map(([id, reason]) => [`1. Why is ${id} waiting?`, async ({ search, sees }) => {
    await search(id);
    await sees("#headline", reason);
  }]),
  ["2. What failed in the last hour, and with which error?", async ({ page, open, sees }) => {
    await sees("#failures", /^Failed in the last hour.* 3 KeyError Invoice.* 1 TimeoutError ShipFlow/);
    await open("KeyError");
    assert.deepEqual((await listedIds(page)).sort(), ["invoice-1", "invoice-2", "invoice-3"]);
  }],
  ["3. Did a slow step wait for a worker, or did it run long?", async ({ page, search, click, sees }) => {
    await search("order-done");
    const bars = page.locator("#steps tr", { hasText: "ChargeCard" }).locator("rect");
    assert.deepEqual(await bars.evaluateAll((all) => all.map((it) => it.classList[0])), ["waited", "completed"]);
    await click(link(page, "ChargeCard"));
    // The activity sleeps for 600 ms.
    await sees("#panel", /^ChargeCard.* Waited [\d.]+ m?s Ran ([6-9]\d\d ms|[\d.]+ s)/);
  }],
  ["4. Which worker runs it?", async ({ page, search, click, sees }) => {
    await search("order-slow");
    await sees("#headline", /^shop-1 \(node 1\) has been executing activity ChargeCard for \d/);
    await click(link(page, "ChargeCard"));
    await sees("#panel", /State running Worker shop-1/);
  }],
  ["5. Is there work that no connected worker handles?", async ({ open, sees }) => {
    await sees("#attention", /1 ChargeCard2 activity has waited for up to \d.*No connected worker handles this name/);
    await open("Workers ›");
    await sees("#unclaimed", /ChargeCard2 version 2 activity 1 .* order-stuck Similar name: ChargeCard$/);
  }],
  ["6. Which worker of two applications in one task hub refused a name?", async ({ open, sees }) => {
    await sees("#attention", /Worker mail-1 does not know the orchestrator OrderFlow\./);
    await open("Workers ›");
    await sees("#refused", /Use one task hub per application.* OrderFlow orchestrator 1 .* order-refused mail-1$/);
    await sees("#names", /2 workers have no work item filters/);
    await open("order-refused");
    await sees("#headline", /^Failed\. Worker mail-1 does not know the orchestrator OrderFlow\./);
  }, shared],
  ["7. Which orchestration owns this lock, and which ones wait for it?", async ({ search, sees }) => {
    await search("@account@42");
    await sees("#headline", /^transfer-owner has held the lock for \d/);
    await sees("#queue", /^1 orchestration waits for the lock transfer-next/);
  }],
  ["7. Which entities are locked?", async ({ open, sees }) => {
    await open("Entities");
    await open("Locked");
    await sees("#entities tbody", /^@account@42 transfer-owner .* 1 transfer-next$/);
  }],
  ["8. Is my code slow, or the server?", async ({ sees }) => {
    await sees("#charts", /Duration p50 \d.* p95 \d.*Wait for a worker p50 \d.* p95 \d.*Slots in use 1 of \d/);
  }],
  ["9. Which instance started this one, and which child failed?", async ({ search, open, sees }) => {
    await search("order-failed:ship");
    await open("OrderFlow order-failed");
    await sees("#steps", /ShipFlow order-failed:ship \w+Error .*PrintLabel .*BookCarrier TimeoutError/);
  }],
  ["10. What were the input and the output?", async ({ page, search, click, sees }) => {
    await search("order-done");
    await sees("#panel", /Input.*"ChargeCard": 0\.6.*Output.*"delivered"/);
    await click(link(page, "PrintLabel"));
    await sees("#panel", /Output.*"step": "PrintLabel", "reference": 12900000000000017/);
  }],
  ["11. How do I repair all of these instances?", async ({ page, open, click, sees }) => {
    await open("KeyError");
    await click(button(page, "Restart…"));
    await sees("#action", /dry run.*Restarts 3 instances.*failed 3 Restart.*invoice-2/);
    await sees("#action button.primary", /^Restart 3 instances$/);
  }],
  ["12. When does it run next?", async ({ open, search, sees }) => {
    await open("Schedules");
    await sees("#schedules", /active nightly Echo .* in [56] h/);
    await search("reminder");
    await sees("#headline", /^Waiting for a timer .*\d\d:\d\d:\d\d.*, in [23] ?h/);
  }],
  ["13. Which node leads, is a replica behind, is a disk full?", async ({ open, sees }) => {
    await open("Cluster");
    await sees("#headline", /^Every partition has a leader/);
    await sees("#replicas", /Node 1 0 \(metadata\) leader 1 leader/);
    await sees("#nodes", /Disk Memory 1 \(this node\) active .* free/);
  }],
];

for (const [mode, options] of MODES) {
  pageTest(`A form adds filter words, and an empty list names the excluding word, ${mode}.`, async (page) => {
    await page.goto(`${shop.url}/orchestrations?q=version:9+name:OrderFlow`);
    await page.getByText("Add a condition").click();
    await page.getByLabel("Kind of condition").selectOption("status");
    await enter(page.getByLabel("Value"), "failed");
    await shows(page, "#end", /^No instance matches\. The word version:9 excludes/);
    await follow(link(page, "Remove it"));
    assert.deepEqual(await listedIds(page), ["order-failed"]);
    await follow(link(page, "status:failed ×"));
    assert.deepEqual(await listedIds(page), ["order-slow", "order-failed", "order-done", "order-stuck"]);
  }, options);

  pageTest(`The list has pages of 50 instances, the newest first, ${mode}.`, async (page) => {
    await page.goto(`${long.url}/orchestrations`);
    for (const [label, first] of [["Older ›", 50], ["Older ›", 100], ["‹ Newer", 50], ["‹ Newer", 0]]) {
      await follow(link(page, label));
      assert.deepEqual(await listedIds(page), longIds.slice(first, first + 50));
      assert.equal(await page.locator(".pager a").count(), first === 50 ? 2 : 1);
    }
  }, options);

  pageTest(`The steps of a fan-out share a row that opens in pages, ${mode}.`, async (page) => {
    await page.goto(`${shop.url}/orchestrations/gallery`);
    assert.deepEqual(await stepNames(page), ["Resize ×60"]);
    await shows(page, "#steps", /Resize ×60 p50 \d.*, slowest \d/);
    await link(page, "Resize ×60").click();
    await link(page, "40 more").click();
    await shows(page, "#steps", /20 slower .* 20 more/);
    assert.deepEqual(await stepNames(page), ["Resize ×60", ...Array(20).fill("Resize")]);
  }, options);

  pageTest(`The history shows results and raw events, and offers downloads, ${mode}.`, async (page) => {
    await page.goto(`${shop.url}/orchestrations/order-done`);
    assert.equal(await download(link(page.locator(".block", { hasText: "Output" }), "Download")), '"delivered"');
    await follow(link(page, "History"));
    await shows(page, "#steps", /ReserveStock activity .*12900000000000017.*ChargeCard activity .*ShipFlow child/);
    await enter(page.locator("#search"), "gallery");
    await follow(link(page, "Events"));
    await shows(page, "#steps tbody", /^0 .*executionStarted.*taskScheduled/);
    await follow(link(page, "Later ›"));
    await shows(page, "#steps tbody", /^50 /);
    const lines = (await download(link(page, "Download them as JSON lines"))).trim().split("\n");
    await shows(page, "#steps", new RegExp(`^The history has ${lines.length} events`));
    lines.forEach((line) => JSON.parse(line));
    assert.equal(lines.filter((line) => line.includes('"taskCompleted"')).length, 60);
  }, options);

  test(`Each question takes at most two clicks from the overview, ${mode}.`, async (t) => {
    // The attention line appears after ten seconds.
    await untilPageHas(shop.url, "No connected worker handles this name");
    await withPage(browser, options, async (page) => {
      for (const [question, answer, hub = shop] of QUESTIONS) {
        await t.test(question, async () => answer(await userAt(page, hub)));
      }
    });
  });
}
