// Follows the four suggestions of `durahub demo`.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import fs from "node:fs";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { findings } from "./axe.mjs";
import { follow, link, listedIds, shows } from "./reading.mjs";
import { DURAHUB, cleanUp, launchBrowser, startProcess, temporaryFolder, until, withPage } from "./support.mjs";

after(cleanUp);
const [browser, folder] = [await launchBrowser(), temporaryFolder()];
const settingsOfRealServer = { DURAHUB_DATA_DIR: folder, DURAHUB_AUTH_MODE: "token", DURAHUB_TOKEN_FILE: "missing" };
const demo = startProcess(DURAHUB, ["demo"], { cwd: folder, env: settingsOfRealServer });

const printedUrl = async (text, program = demo) => (await program.lineWith(text)).split(" ").at(-1);
const pageTest = (name, body) => test(name, () => withPage(browser, {}, body));

pageTest("An approval ships an order.", async (page) => {
  await page.goto(await printedUrl("/order-1"));
  await shows(page, "#demo", /^This is a demo/);
  await link(page, "Raise approval…").click();
  await page.locator("#action [name=payload]").fill("true");
  await follow(page.locator("#action .primary"));
  await shows(page, "#headline", /^Completed/);
  await shows(page, "#panel", /"stage": "shipped"/);
  assert.deepEqual(await findings(page), []);
});

test("As in the tutorial, only true approves an order.", async () => {
  const server = ["--task-hub=demo", `--endpoint=${await printedUrl("Commands")}`];
  const instance = async (...words) => (await promisify(execFile)(DURAHUB, ["instance", ...words, ...server])).stdout;
  await instance("start", "large_order", "--id=mine", '--input={"amount": 900, "items": ["rug"]}');
  await instance("raise", "mine", "approval");
  assert.match(await instance("get", "mine", "--watch"), /"refunded":900/);
  // The demo approves this order itself.
  assert.match(await instance("get", "order-3", "--watch"), /"reference"/);
});

pageTest("A cancel refunds an order.", async (page) => {
  await page.goto(await printedUrl("/order-2"));
  await link(page, "Cancel…").click();
  await follow(page.locator("#action .primary"));
  await shows(page, "#headline", /^Cancelled.*Handler: .* completed/);
  await follow(page.locator("#headline a.id"));
  await shows(page, "#panel", /"refunded": \d+/);
});

pageTest("A repair continues the order with the wrong address.", async (page) => {
  await page.goto(await printedUrl("/order-4"));
  await shows(page, "#headline", /^Failed .*InvalidAddress/);
  await link(page, "Repair…").click();
  await follow(page.locator("#action .primary"));
  await shows(page, "#headline", /^(?!Failed)/);
});

pageTest("The outage heals itself.", async (page) => {
  const list = ["instance", "list", "--count", "--task-hub=demo", `--endpoint=${await printedUrl("Commands")}`];
  const count = async (...filter) => Number((await promisify(execFile)(DURAHUB, [...list, ...filter])).stdout);
  await page.goto(await printedUrl("Dashboard"));
  await shows(page, "#attention p", /^book_carrier fails/);
  await demo.lineWith("The carrier is back");
  await page.goto(await printedUrl("retrying:yes"));
  await shows(page, "#instances tbody", /book_carrier has failed \d+ times since .* \(ConnectionError\)/);
  const orders = new Set(["order-4", ...(await listedIds(page)).map((id) => id.split(":")[0])]);
  assert.ok(orders.size > 10, `${[...orders]}`);
  await until("all these orders complete", async () => (await count("status:completed", `id:${[...orders]}`)) === orders.size);
  assert.equal(await count("status:failed"), 0);
  assert.ok((await count("status:completed", "name:stock_report")) > 0);
});

test("A second demo finds free ports, and Ctrl-C leaves no file.", async () => {
  assert.notEqual(await printedUrl("Dashboard", startProcess(DURAHUB, ["demo"])), await printedUrl("Dashboard"));
  await demo.kill("SIGINT");
  assert.deepEqual([demo.child.exitCode, fs.readdirSync(folder)], [0, []]);
});
