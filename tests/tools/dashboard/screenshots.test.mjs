// Takes the pictures of the manual, and checks that they show what the manual says about them.
//
// `UPDATE_GOLDENFILES=1 tests/run-with-tools dashboard::screenshots` writes them to `deploy/screenshots`.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import fs from "node:fs";
import path from "node:path";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { forEach, untilReaches } from "./bulk.mjs";
import { button, link, shows } from "./reading.mjs";
import { DURAHUB, SOURCES, Server, cleanUp, launchBrowser, startProcess, withPage } from "./support.mjs";

const PICTURES = path.join(SOURCES, "../../../deploy/screenshots");
const PROFILE = { viewport: { width: 1280, height: 800 }, colorScheme: "light" };
const ORDER = { amount: 240, items: ["lamp", "rug"] };

after(cleanUp);
const browser = await launchBrowser();

const pageTest = (name, body) => test(name, () => withPage(browser, PROFILE, body));
const orderIds = (first, count) => Array.from({ length: count }, (_, index) => `order-${first + index}`);

async function takePicture(page, file) {
  const picture = await page.screenshot();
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

/** Moves the demo through 20 minutes with orders, to the beginning of an outage with more orders. */
async function playUntilOutage(hub) {
  const opened = Date.parse((await hub.instance("order-1")).createdAt);
  const timeOf = (minute) => opened + minute * 60_000 + 15_000;
  // At these times the carrier is down in every tenth minute.
  const outage = 20;

  // The clock only moves while the shop is idle, so the schedule and the demo's own customers must stay away. These orders
  // take the ids of the next customers. The server refuses those that the demo has already used.
  await hub.api("POST", "/server-schedules/stock-report/pause");
  const later = { name: "order", input: JSON.stringify(ORDER), scheduledStartAt: new Date(timeOf(outage) + 2000) };
  await forEach(orderIds(21, 50), (id) => hub.server.request("PUT", `/hubs/demo/orchestrations/${id}`, later));

  let now = opened;
  for (let minute = 1; minute <= outage; minute++) {
    const advance = ["time", "advance", `${timeOf(minute) - now}ms`, `--endpoint=${hub.server.endpoint}`];
    await promisify(execFile)(DURAHUB, advance);
    now = timeOf(minute);
    if (minute % 10 === 0) continue;
    await forEach(orderIds(1000 + 10 * minute, 3 + ((minute * minute) % 5)), async (id) => {
      await hub.start(id, "order", ORDER);
      now = Math.max(now, Date.parse((await hub.untilStatus(id, "completed")).completedAt));
    });
  }
}

pageTest("The overview shows an outage that fails no order.", (page) => withDemo(async (hub) => {
  await playUntilOutage(hub);
  await page.goto(hub.url);
  await shows(page, "#demo", /^This is a demo/);
  await shows(page, "#attention", /book_carrier fails/);
  await shows(page, "#counts", /^0 pending [1-9]\d+ running .* 2 failed/);
  await shows(page, "#failures", /InvalidAddress.* the address has no house number/);
  assert.doesNotMatch(await page.innerText("#failures"), /ConnectionError/);
  await shows(page, "#charts", /\d{3} ended/);
  await takePicture(page, "overview.png");
}));

pageTest("A failed order shows its steps and the button Repair.", (page) => withDemo(async (hub) => {
  await page.goto(`${hub.url}/orchestrations/order-4`);
  await shows(page, "#headline", /^Failed .*InvalidAddress/);
  await shows(page, "#steps tbody", /reserve_item .*charge_card .*order-4:shipment.* print_label.*InvalidAddress/);
  await link(page.locator("#head"), "Repair…").waitFor();
  await takePicture(page, "instance.png");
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
