// A slip of the hand in a form does no harm, and each form does what it shows.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { CONFIRM, field, fill, find, startUntil, submit } from "./forms.mjs";
import { button, follow, link, moreButton, rowBox, shows } from "./reading.mjs";
import { Server, cleanUp, launchBrowser, until, withPage } from "./support.mjs";

after(cleanUp);
const [server, browser] = await Promise.all([Server.start(), launchBrowser()]);
let hubs = 0;

/** Runs a test with a page, and a new task hub that has a worker. */
function slip(name, body, options = {}) {
  test(name, () => withPage(browser, { failedLoads: true, ...options }, async (page) => {
    const hub = await server.hub(`slips${++hubs}`);
    const worker = await hub.worker();
    const open = async (route, label, values = {}) => {
      await page.goto(hub.url + route);
      await link(page.locator("#main"), label).click();
      await fill(page, values);
    };
    await body({ page, hub, open });
    await worker.kill();
  }));
}

const send = (page) => page.locator("#action button.primary").click();
const ids = async (hub, filter = "") => (await find(hub, filter)).map((it) => it.instanceId).sort();

slip("Text that is not JSON starts nothing, unless the user chooses raw text.", async ({ page, hub, open }) => {
  const Input = '{"amount": 50, "items": ["lamp"';
  await open("", "Start…", { Orchestrator: "Nobody", "Instance id": "order", Input });
  await send(page);
  await shows(page, "#action .problem", /input is not JSON/);
  assert.deepEqual(await ids(hub), []);
  await fill(page, { "This text is not JSON": true });
  await submit(page);
  assert.equal((await hub.instance("order")).input, Input);
});

slip("An event with data that is not JSON is not sent.", async ({ page, hub, open }) => {
  await startUntil(hub, "running", "order", "Approval");
  await open("/orchestrations/order", "Raise event…", { "Event name": "approve", Data: "True" });
  await send(page);
  await shows(page, "#action .problem", /data is not JSON/);
  await fill(page, { Data: "true" });
  await submit(page);
  assert.equal((await hub.untilStatus("order", "completed")).output, "true");
});

slip("If a link names the event, the focus begins in its data.", async ({ page, hub }) => {
  await startUntil(hub, "running", "order", "Approval");
  await page.goto(`${hub.url}/orchestrations/order`);
  await link(page.locator("#main"), "Raise event…").evaluate((it) => (it.href += "&event=approve") && it.click());
  await field(page, "Data").waitFor();
  await page.keyboard.press("Enter");
  await page.keyboard.type("true");
  await submit(page);
  assert.equal(JSON.parse((await hub.untilStatus("order", "completed")).output), true);
});

for (const javaScriptEnabled of [true, false]) {
  slip(`A shorter retention purges only after a click (scripts: ${javaScriptEnabled}).`, async ({ page, hub, open }) => {
    for (const id of ["a", "b"]) await startUntil(hub, "completed", id, "Echo");
    const ended = Date.now();
    await until("the orders are a second old", () => Date.now() > ended + 1100);
    await open("", "Change settings…", { "Keep completed": "1s" });
    await field(page, "Keep completed").press("Enter");
    await shows(page, "#question", /purges 2 instances/);
    await field(page, "Keep completed").press("Enter");
    assert.equal((await hub.api("GET", "")).hub.retention.completed.isDefault, true);
    await follow(page.locator(CONFIRM));
    await until("the orders are purged", async () => (await ids(hub)).length === 0);
  }, { javaScriptEnabled });
}

slip("A shorter retention also asks before it deletes a replaced run.", async ({ page, hub, open }) => {
  await startUntil(hub, "failed", "order", "ShipFlow", { fail: "BookCarrier" });
  const ended = Date.now();
  await hub.start("order", "Echo", "second", { replace: ["failed"] });
  await until("the failed run is a second old", () => Date.now() > ended + 1100);
  await open("", "Change settings…", { "Keep failed": "1s" });
  await send(page);
  await shows(page, "#question", /purges 1 instance/);
});

slip("A confirmation counts only for the instance that it names.", async ({ page, hub, open }) => {
  const old = [await startUntil(hub, "running", "a", "Approval"), await startUntil(hub, "running", "b", "Approval")];
  await open("", "Start…", { Orchestrator: "Echo", "Instance id": "a", "Replace any instance": true });
  await field(page, "Instance id").press("Enter");
  await shows(page, "#question", /This replaces a, which is running/);
  await fill(page, { "Instance id": "b" });
  await page.locator(CONFIRM).click();
  await shows(page, "#question", /This replaces b, which is running/);
  assert.equal((await hub.instance("b")).executionId, old[1].executionId);
  await follow(page.locator(CONFIRM));
  await hub.untilStatus("b", "completed");
  assert.equal((await hub.instance("a")).executionId, old[0].executionId);
});

slip("Enter in a field submits no form that deletes or repeats.", async ({ page, hub }) => {
  const failed = await startUntil(hub, "failed", "ship", "ShipFlow", { fail: "BookCarrier" });
  const posts = [];
  page.on("request", (it) => it.method() === "POST" && !it.postData().includes("preview") && posts.push(it.url()));
  for (const [label, name] of [["Rewind…", "Reason"], ["Restart…", "Keep the id"]]) {
    await page.goto(`${hub.url}/orchestrations/ship`);
    await moreButton(page).click();
    await link(page.locator("#main"), label).click();
    await field(page, name).press("Enter");
  }
  await page.goto(`${hub.url}/create-job?do=restart&q=status:failed&ids=new`);
  await field(page, "Instances per second").press("Enter");
  await page.goto(`${hub.url}/orchestrations?q=status:failed`);
  await button(page, "Purge…").click();
  await field(page, "Instances per second").press("Enter");
  await page.goto(`${hub.url}/orchestrations/ship`);
  assert.deepEqual([posts, (await hub.instance("ship")).executionId], [[], failed.executionId]);
});

slip("A schedule shows how many runs a form adds or drops, and Enter adds none.", async ({ page, hub }) => {
  await hub.api("PUT", "/server-schedules/nightly", { orchestration: "Approval", cron: ["0 3 * * *"] });
  await page.goto(`${hub.url}/schedule-trigger?schedule=nightly`);
  await page.locator("#action input[type=radio]").first().press("Enter");
  await page.goto(`${hub.url}/schedule-backfill?schedule=nightly&from=2020-01-01&to=2020-01-04`);
  await shows(page, "#hints", /Adds 3 runs/);
  assert.deepEqual(await ids(hub), []);
  await submit(page);
  await page.goto(`${hub.url}/schedule-pause?schedule=nightly`);
  await shows(page, "#action", /drops 2 waiting runs/);
});

slip("Fewer generations need a confirmation.", async ({ page, hub }) => {
  await hub.api("PATCH", "/settings", { "keep-generations": "10" });
  await page.goto(`${hub.url}/settings`);
  await page.locator("[name=keep-generations]").fill("1");
  await send(page);
  await shows(page, "#question", /keeps 1 earlier histories instead of 10/);
});

slip("A handler is not started again by mistake.", async ({ page, hub }) => {
  await hub.api("PATCH", "/settings", { "on-cancel:Approval": "Echo", "undoes:on-cancel:Approval": "yes" });
  await startUntil(hub, "running", "order", "Approval");
  await hub.instance("order", "POST", "/cancel", {});
  const handler = (await hub.untilStatus("order", "terminated")).ending.handlerInstanceId;
  await page.goto(`${hub.url}/orchestrations/-?id=${encodeURIComponent(handler)}`);
  await shows(page, "h1", /Echo/);
  assert.equal(await link(page, "Start similar…").count(), 0);
  await page.goto(`${hub.url}/start?like=${encodeURIComponent(handler)}`);
  await send(page);
  await shows(page, "#question", /runs the handler of order once more/);
  await hub.untilStatus(handler, "completed");
  await page.goto(`${hub.url}/restart?id=${encodeURIComponent(handler)}`);
  await send(page);
  await shows(page, "#question", /runs the handler of order once more/);
  assert.deepEqual(await ids(hub, "name:Echo"), [handler]);
});

slip("A selection that has left the list does not become all matches.", async ({ page, hub }) => {
  for (const id of ["a", "b"]) await startUntil(hub, "running", id, "Approval");
  await page.goto(`${hub.url}/orchestrations?q=status:running`);
  await rowBox(page, "a").check();
  await hub.instance("a", "POST", "/events/approve", { input: "true" });
  await shows(page, "#scope", /0 selected/);
  assert.equal(await button(page, "Cancel…").isDisabled(), true);
  await page.locator("#clear-selection").click();
  await shows(page, "#scope", /All matches/);
  assert.equal(await button(page, "Cancel…").isDisabled(), false);
});

slip("A pause of the wrong kind names the right one.", async ({ page, hub, open }) => {
  await startUntil(hub, "completed", "ship", "ShipFlow", {});
  await open("/limits", "Pause a name…", { Name: "ShipFlow" });
  await send(page);
  await shows(page, "#question", /ShipFlow is an orchestration/);
  assert.deepEqual((await hub.api("GET", "/limits")).items, []);
  await fill(page, { Orchestration: true });
  await submit(page);
  assert.deepEqual((await hub.api("GET", "/limits")).items.map((it) => it.kind), ["orchestration"]);
});

slip("The page of a name pauses only this name, and the rules show a pause by a pattern.", async ({ page, hub }) => {
  await startUntil(hub, "completed", "ship", "ShipFlow", {});
  await hub.api("PUT", "/limits/activity/*", { concurrent: 50 });
  await page.goto(`${hub.url}/health/activity?name=BookCarrier`);
  await shows(page, "#rules", /50 at a time/);
  await link(page.locator("#main"), "Pause…").click();
  await submit(page);
  const paused = (await hub.api("GET", "/limits")).items.filter((it) => it.isPaused);
  assert.deepEqual(paused.map((it) => it.name), ["bookcarrier"]);

  await hub.api("POST", "/limits/activity/BookCarrier/resume");
  await hub.api("PUT", "/limits/activity/BookCarrier", { concurrent: 5 });
  await hub.api("POST", "/limits/activity/*/pause");
  await page.goto(`${hub.url}/limits`);
  await shows(page, "tr:has-text('bookcarrier')", /paused by \*/);
});

slip("An earlier execution is the model for a similar start.", async ({ page, hub, open }) => {
  const first = await startUntil(hub, "failed", "order", "ShipFlow", { fail: "BookCarrier" });
  await hub.start("order", "Echo", "second", { replace: ["failed"] });
  await hub.untilStatus("order", "completed");
  await open(`/orchestrations/order?execution=${first.executionId}`, "Start similar…");
  assert.deepEqual([await field(page, "Orchestrator").inputValue(), await field(page, "Input").inputValue()], ["ShipFlow", first.input]);
});
