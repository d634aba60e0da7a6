// The pages read input as people type it, and show what it means before it is sent.

import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { after, test } from "node:test";
import { button, follow, link, listedIds, loading, shows, startMany } from "./reading.mjs";
import { Server, cleanUp, launchBrowser, until, withPage } from "./support.mjs";

after(cleanUp);
const [server, browser] = await Promise.all([Server.start(), launchBrowser()]);
const submit = (page) => follow(page.locator("#action button.primary"));

test("a typed time is in the zone that the page shows", () => withPage(browser, { timezoneId: "Europe/Berlin" }, async (page) => {
  const hub = await server.hub("zones");
  for (const [zone, label, expected] of [["local", "Europe/Berlin", "07"], ["UTC", "UTC", "08"]]) {
    await page.goto(hub.url);
    await page.click(".bar summary");
    await page.selectOption("[data-setting=zone]", zone);
    await page.click(".bar summary");
    await link(page, "Start…").click();
    await page.fill("[name=name]", "Echo ");
    await page.fill("[name=instance]", `${zone} `);
    await page.getByLabel(`Start time (${label})`).fill("2130-01-31 08:00");
    await shows(page, "#hints", new RegExp(`Starts at 2130-01-31 08:00:00.000 ${zone}`));
    await submit(page);
    const { name, scheduledStartAt } = await hub.instance(zone);
    assert.deepEqual([name, scheduledStartAt], ["Echo", `2130-01-31T${expected}:00:00Z`]);
  }
}));

test("the form of a schedule shows the next times, and its columns are aligned", () => withPage(browser, {}, async (page) => {
  await page.goto(`${(await server.hub("plans")).url}/schedule-create`);
  await page.fill("[name=zone]", "W. Europe Standard Time ");
  for (const [cron, hint] of [
    ["0 30 9 * * Monday", /^Next times:( Mon [\d-]+ 09:30:00 CES?T in \d+ \w+){5}$/],
    ["*/90 * * * *", /runs at minute 0 of each hour/],
    ["0 25 * * *", /the hour cannot be 25/],
  ]) {
    await page.fill("[name=cron]", cron);
    await shows(page, "#hints", hint);
  }
  const boxes = await page.locator("#action .columns :is(textarea, input:not([type=radio], [type=checkbox]))").evaluateAll((all) =>
    all.map((it) => it.getBoundingClientRect().toJSON()));
  const at = (edge) => new Set(boxes.map((box) => Math.round(box[edge]))).size;
  assert.deepEqual([boxes.length, at("left"), at("width"), at("top")], [11, 2, 1, 6]);
}));

test("a paused name has a banner that can be dismissed, and its work continues after a resume", () => withPage(browser, {}, async (page) => {
  const hub = await server.hub("paused");
  await hub.worker();
  await page.goto(`${hub.url}/limits`);
  await link(page, "Pause a name…").click();
  await page.fill("[name=name]", "ChargeCard ");
  await submit(page);
  await startMany(hub, "order", 3, "OrderFlow", {});
  await shows(page, "#limits tbody", /^paused chargecard 3 0 /);
  await shows(page, "#attention", /3 work items are waiting, because chargecard is paused/);
  await button(page, "Hide for an hour").click();
  await hub.start("order-3", "OrderFlow", {});
  await shows(page, "#limits tbody", /^paused chargecard 4 0 /);
  assert.equal(await page.locator("#attention p").count(), 0);
  await page.reload();
  assert.equal(await page.locator("#attention p").count(), 0);

  await link(page, "Resume…").click();
  await submit(page);
  await shows(page, "#limits", /This task hub has no limits/);
  await hub.untilStatus("order-3", "completed");
}));

test("a search finds an error, offers a near match and a download, and a job links to its result", () => withPage(browser, {}, async (page) => {
  const hub = await server.hub("errors");
  await hub.worker();
  const ids = await startMany(hub, "=bill", 2, "Invoice");
  for (const id of ids) await hub.untilStatus(id, "failed");
  await page.goto(`${hub.url}/orchestrations?q=name:Invoise`);
  await follow(link(page, "name:Invoice"));
  await shows(page, "#count", /^2 instances\.$/);
  await page.fill("#search", "KeyError");
  await loading(page, () => page.press("#search", "Enter"));
  assert.deepEqual(await listedIds(page), ids);
  const [download] = await Promise.all([page.waitForEvent("download"), link(page, "CSV").click()]);
  const rows = (await text(await download.createReadStream())).trim().split("\r\n");
  assert.deepEqual(rows.map((row) => row.split(",")[0]), ["instanceId", ...ids.map((id) => `"'${id}"`)]);

  await hub.api("POST", "/jobs", { action: "Restart", q: "id:*-1" });
  await page.goto(`${hub.url}/jobs/1`);
  await until("the job finishes", async () => (await hub.api("GET", "/jobs/1")).phase === "finished");
  await follow(link(page, "Show the changed instances"));
  assert.deepEqual(await listedIds(page), ["=bill-1"]);
}));
