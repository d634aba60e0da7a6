// Takes the pictures of the manual, and checks that they show what the manual says about them.
//
// `UPDATE_GOLDENFILES=1 tests/run-with-tools dashboard::screenshots` writes them to `deploy/screenshots`.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import fs from "node:fs";
import path from "node:path";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { forEach, search, untilReaches } from "./bulk.mjs";
import { button, link, shows } from "./reading.mjs";
import { DURAHUB, SOURCES, Server, cleanUp, launchBrowser, startProcess, until, withPage } from "./support.mjs";

const PICTURES = path.join(SOURCES, "../../../deploy/screenshots");
const PROFILE = { viewport: { width: 1280, height: 720 }, colorScheme: "light" };
const ORDER = { amount: 240, items: ["lamp", "rug"] };
const ORDERS_PER_MINUTE = [8, 7, 9, 11, 10, 6, 7];

after(cleanUp);
const browser = await launchBrowser();

const pageTest = (name, body) => test(name, () => withPage(browser, PROFILE, body));
const orderIds = (first, count) => Array.from({ length: count }, (_, index) => `order-${first + index}`);

async function takePicture(page, file, options) {
  const picture = await page.screenshot(options);
  if (process.env.UPDATE_GOLDENFILES === "1") fs.writeFileSync(path.join(PICTURES, file), picture);
}

/** Runs `body` with the task hub of a new demo, in which the order with the wrong address has failed. */
async function withDemo(body) {
  const demo = startProcess(DURAHUB, ["demo"]);
  const printedUrl = async (text) => (await demo.lineWith(text)).split(" ").at(-1);
  // The constructor would start another server.
  const server = Object.create(Server.prototype);
  Object.assign(server, { url: await printedUrl("Dashboard"), endpoint: await printedUrl("Commands") });
  const hub = await server.hub("demo");
  await hub.untilStatus("order-4", "failed");
  await body(hub);
  await demo.kill();
}

/** Fills the charts with orders, minute by minute, and stops in an outage. The carrier is down in every tenth minute. */
async function playUntilOutage(hub) {
  const opened = Date.parse((await hub.instance("order-1")).createdAt);
  // An outage begins at second 10, so the minutes count from second 15.
  const timeOf = (minute) => opened + minute * 60_000 + 15_000;
  const lastMinute = 20;
  // Without the limit, the orders of a minute pay at the same time.
  await hub.api("DELETE", "/limits/activity/charge_card");

  // The clock waits until the shop is idle, so the schedule and the demo's own customers must stay away. The orders for the
  // outage therefore take the ids of the next customers. The server may refuse the first ids, if the demo was faster.
  await hub.api("POST", "/server-schedules/stock-report/pause");
  const later = { name: "order", input: JSON.stringify(ORDER), scheduledStartAt: new Date(timeOf(lastMinute) + 2000) };
  await forEach(orderIds(21, 50), (id) => hub.server.request("PUT", `/hubs/demo/orchestrations/${id}`, later));

  let now = opened;
  for (let minute = 1; minute <= lastMinute; minute++) {
    const advance = ["time", "advance", `${timeOf(minute) - now}ms`, `--endpoint=${hub.server.endpoint}`];
    await promisify(execFile)(DURAHUB, advance);
    now = timeOf(minute);
    if (minute % 10 === 0) continue;
    const count = ORDERS_PER_MINUTE[minute % ORDERS_PER_MINUTE.length];
    await forEach(orderIds(1000 * minute, count), async (id) => {
      await hub.start(id, "order", ORDER);
      now = Math.max(now, Date.parse((await hub.untilStatus(id, "completed")).completedAt));
    });
  }
}

pageTest("The overview shows an outage that fails no order.", (page) => withDemo(async (hub) => {
  await playUntilOutage(hub);
  const retried = () => search(hub, "name:shipment retrying:yes");
  await until("the server retries many shipments", async () => (await retried()).length >= 40);
  await page.goto(hub.url);
  await shows(page, "#demo", /^This is a demo/);
  await shows(page, "#attention", /book_carrier fails/);
  await shows(page, "#counts", /^0 pending [1-9]\d+ running .* 2 failed/);
  await shows(page, "#failures", /InvalidAddress.* the address has no house number/);
  assert.doesNotMatch(await page.innerText("#failures"), /ConnectionError/);
  await shows(page, "#charts", /\d{3} ended/);
  await takePicture(page, "overview.png", { fullPage: true });
}));

pageTest("A failed order shows its steps and the button Repair.", (page) => withDemo(async (hub) => {
  await page.goto(`${hub.url}/orchestrations/order-4`);
  await shows(page, "#headline", /^Failed .*InvalidAddress/);
  await shows(page, "#steps tbody", /reserve_item .*charge_card .*order-4:shipment.* print_label.*InvalidAddress/);
  await link(page.locator("#head"), "Repair…").waitFor();
  await takePicture(page, "instance.png", { fullPage: true });
}));

pageTest("A repair job begins with a dry run.", async (page) => {
  const count = 120;
  const hub = await (await Server.start()).hub("shop");
  await hub.worker();
  await forEach(orderIds(8001, count), (id) => hub.start(id, "OrderFlow", { fail: "ChargeCard" }));
  await untilReaches("the number of failures", count, async () => (await hub.api("GET", "")).counts.total.failed);
  await page.goto(`${hub.url}/orchestrations?q=status:failed+error:TimeoutError`);
  await button(page, "Repair…").click();
  await shows(page, "#action", /nothing has changed yet/);
  await button(page, `Repair ${count} instances`).waitFor();
  await takePicture(page, "job.png");
});
