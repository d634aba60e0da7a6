// An operator repairs a run of 200 payouts through the dashboard alone. Each test continues with the data of the previous one.
//
// `../workers/families/run.py` describes the payouts, the ledger, and the files that cause the trouble.

import assert from "node:assert/strict";
import fs from "node:fs";
import path from "node:path";
import { after, test } from "node:test";
import { findings } from "./axe.mjs";
import { fill, submit } from "./forms.mjs";
import { button, follow, link, listedIds, loading, shows } from "./reading.mjs";
import { SOURCES, Server, TOOLS, cleanUp, launchBrowser, startProcess, temporaryFolder, until, withPage } from "./support.mjs";

const SELLERS = Array.from({ length: 200 }, (_, number) => `s${String(number).padStart(3, "0")}`);
const UNANSWERED = SELLERS.slice(20, 160).filter((_, index) => index % 2 === 0);
const BAD_DATA = SELLERS[7];
const LARGE = SELLERS.filter((_, index) => index % 50 === 1);
const OUTAGE = ["no-refunds", ...UNANSWERED.map((it) => `no-answer-${it}`)];

after(cleanUp);
const [server, browser] = await Promise.all([Server.start(), launchBrowser()]);
const hub = await server.hub();
const signals = temporaryFolder();
const worker = startProcess(
  path.join(TOOLS, "python/bin/python"),
  ["-B", path.join(SOURCES, "../workers/families/worker.py"), server.grpc],
  { env: { ...process.env, SIGNALS: signals } },
);

const pageTest = (name, body) => test(name, () => withPage(browser, {}, body));
const setSignal = (name) => fs.writeFileSync(path.join(signals, name), "");
const clearSignal = (name) => fs.rmSync(path.join(signals, name));
const idOf = (seller) => `payout-${seller}`;
const planRow = (page, hasText) => page.locator("table.plan tr", { hasText });

/** The entries of the ledger with this verb, oldest first. */
function booked(verb) {
  const lines = worker.lines.filter((it) => it.startsWith(`ledger ${verb} `));
  return lines.map((it) => it.split(" ")).map(([, , key, seller]) => ({ key, seller }));
}

function untilRunHas(completed, failed) {
  return until(`the run has ${completed} results and ${failed} failures`, async () => {
    const { items } = await hub.api("GET", "/orchestrations/run/steps?limit=1000");
    const count = (state) => items.filter((it) => it.name === "payout" && it.state === state).length;
    return count("completed") === completed && count("failed") === failed;
  });
}

async function openRepair(page) {
  await page.goto(`${hub.url}/orchestrations/run`);
  await link(page.locator("#head"), "Repair…").click();
  await page.locator("table.plan").waitFor();
}

async function letThemStartOver(page) {
  await link(page, "Let undone instances start over…").click();
  await shows(page, "table.plan", /70 start over after their compensation/);
}

for (const name of [...OUTAGE, `bad-data-${BAD_DATA}`, ...LARGE.map((it) => `large-${it}`)]) setSignal(name);
for (const rule of ["on-cancel:payout", "on-failure:payout"]) {
  await hub.api("PATCH", "/settings", { [rule]: "undo_order", [`undoes:${rule}`]: "yes" });
}
await hub.start("run", "run", SELLERS);
await untilRunHas(125, 1);
await until("70 refunds have failed", async () => (await hub.api("GET", "/count?q=due:yes")).count === 70);
await until("their payouts have failed", async () => (await hub.api("GET", "/count?q=name:payout+status:failed")).count === 71);
OUTAGE.forEach(clearSignal);

pageTest("The run counts its failed children, and each number of the plan leads to its instances.", async (page) => {
  await openRepair(page);
  await shows(page, "#headline", /^1 of 200 children has failed\.[^]*Waiting for the compensation of child payout-/);
  await shows(page, "table.plan", /70 need a person: the handler cannot continue.*add --start-over/);
  await letThemStartOver(page);
  await shows(page, "#action p", /^Runs again: all steps of 70 undone instances/);

  await link(page.locator("table.plan"), "70").click();
  await page.locator(".examples").waitFor();
  assert.deepEqual((await page.locator(".examples a").allInnerTexts()).sort(), UNANSWERED.map(idOf));
  await follow(link(page.locator(".examples"), idOf(UNANSWERED[0])));
  await shows(page, "#headline", /the bank does not answer/);

  await openRepair(page);
  await link(planRow(page, "continue"), "2").click();
  await follow(link(page.locator(".examples"), idOf(BAD_DATA)));
  await shows(page, "#headline", /the statement has no currency/);
});

pageTest("axe-core finds nothing on the form.", async (page) => {
  // The script does not update a hidden page.
  await page.addInitScript('Object.defineProperty(document, "hidden", { value: true })');
  await openRepair(page);
  assert.deepEqual(await findings(page), [], "the first plan");
  await letThemStartOver(page);
  await link(page.locator("table.plan"), "70").click();
  await page.locator(".examples").waitFor();
  assert.deepEqual(await findings(page), [], "the plan with a list of instances");
});

pageTest("After one click, the form waits for the refunds and goes on by itself.", async (page) => {
  const slow = `slow-${booked("charge").find((it) => it.seller === UNANSWERED.at(-1)).key}`;
  setSignal(slow);
  await openRepair(page);
  await letThemStartOver(page);
  await button(page, "Repair").click();
  await shows(page, "#action", /The repair waits for handlers, and then goes on\./);
  // The seller with bad data fails again. Its handler refuses a repaired payout, so the run waits for it too.
  await untilRunHas(194, 0);

  // Each pass replaces the form, so the next one must wait while axe-core examines it.
  const nextPass = await new Promise((resolve) => page.route(/\/repair\?/, resolve, { times: 1 }));
  assert.deepEqual(await findings(page), [], "the form that waits");
  clearSignal(slow);
  await loading(page, () => nextPass.continue());
  await untilRunHas(195, 0);
  await shows(page, "#headline", /^Waiting for the compensation of child payout-s007\./);
});

pageTest("A second repair continues the corrected seller.", async (page) => {
  clearSignal(`bad-data-${BAD_DATA}`);
  await openRepair(page);
  await shows(page, "table.plan", /^2 continue$/);
  assert.equal(await page.locator("#action .harm").count(), 0);
  await submit(page);
  await untilRunHas(196, 0);
});

pageTest("After the approvals, the run has 200 results, and each seller is paid once.", async (page) => {
  await page.goto(`${hub.url}/orchestrations?q=parent:run+status:running`);
  assert.deepEqual((await listedIds(page)).sort(), LARGE.map(idOf));
  for (const seller of LARGE) {
    await page.goto(`${hub.url}/orchestrations/${idOf(seller)}`);
    await link(page.locator("#head"), "Raise event…").click();
    await fill(page, { "Event name": "approval", Data: "true" });
    await submit(page);
  }
  await page.goto(`${hub.url}/orchestrations/run`);
  await shows(page, "#headline", /^Completed after/);
  assert.equal(await link(page, "Repair…").count(), 0);

  const refunded = new Set(booked("refund").map((it) => it.key));
  const chargesOf = (seller) => [...new Set(booked("charge").filter((it) => it.seller === seller).map((it) => it.key))];
  for (const seller of SELLERS) {
    const expected = UNANSWERED.includes(seller) ? ["refunded", "paid"] : ["paid"];
    assert.deepEqual(chargesOf(seller).map((key) => (refunded.has(key) ? "refunded" : "paid")), expected, seller);
  }
  assert.deepEqual(JSON.parse((await hub.instance("run")).output), SELLERS.map((it) => chargesOf(it).at(-1)));
});
