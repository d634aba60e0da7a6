// An outage and a slow activity on three nodes, with the JavaScript SDK. Each test continues with the data of the previous one.

import assert from "node:assert/strict";
import path from "node:path";
import { after, test } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { findings } from "./axe.mjs";
import { reserveAddresses } from "./ports.mjs";
import { MODES, button, follow, link, listedIds, shows, startMany } from "./reading.mjs";
import { Hub, SOURCES, Server, cleanUp, launchBrowser, startProcess, temporaryFolder } from "./support.mjs";
import { until, withPage } from "./support.mjs";

after(cleanUp);
const [browser, peers] = await Promise.all([launchBrowser(), reserveAddresses(3)]);
const members = `--initial-cluster=${peers.map((peer, index) => `${index + 1}=${peer}`)}`;
const nodes = await Promise.all(peers.map((peer, index) =>
  Server.start(members, `--node-id=${index + 1}`, `--peer-addr=${peer}`, `--data-dir=${temporaryFolder()}`)));
const hub = new Hub(nodes[0], "default");
const worker = startProcess(process.execPath, [path.join(SOURCES, "trips.mjs"), nodes[1].grpc, hub.name]);

const pageTest = (name, body, options = {}) => test(name, () => withPage(browser, options, body));
const troubled = async () => (await hub.api("GET", "/health")).names.filter((it) => it.failing || it.slowdown).map((it) => it.name);

/** Tells the worker which activity is down or slow. Returns its counts. */
async function setTrouble(trouble) {
  const next = worker.lines.length;
  worker.child.stdin.write(`${JSON.stringify(trouble)}\n`);
  return JSON.parse(await until("the worker answers", () => worker.lines[next]));
}

async function pauseWithTwoClicks(page, name) {
  await link(page.locator("#attention p", { hasText: name }), "Pause…").click();
  await follow(button(page, "Pause"));
  assert.ok((await hub.api("GET", `/health?only=${name}`)).names[0].isPaused);
}

pageTest("A healthy task hub with a few retries needs no attention.", async (page) => {
  await until("each node leads a partition", async () => {
    const { partitions } = await nodes[0].api("GET", "/cluster");
    return new Set(partitions.filter((it) => it.partition > 0 && it.leader).map((it) => it.leader)).size === 3;
  });
  for (let number = 0; number < 15; number++) {
    await hub.start(`good-${number}`, "trip", { flaky: number % 5 === 0 && "bookHotel" });
    await hub.untilStatus(`good-${number}`, "completed");
    assert.deepEqual(await troubled(), []);
  }
  await page.goto(hub.url);
  assert.equal(await page.innerText("#attention"), "");
});

pageTest("The open overview names the one slow activity, and two clicks pause it.", async (page) => {
  await page.goto(hub.url);
  await setTrouble({ slow: "step7" });
  for (let number = 0; number < 20; number++) {
    await hub.start(`slow-${number}`, "trip", {});
    await until("only the slow step is open", async () =>
      (await hub.instance(`slow-${number}`, "GET", "/steps")).items.filter((it) => it.state === "completed").length >= 29);
  }
  await shows(page, "#attention p", /^step7 takes \d\.\d s instead of [\d.]+ ms since \d\d:\d\d UTC\./);
  assert.deepEqual(await troubled(), ["step7"]);
  await pauseWithTwoClicks(page, "step7");
});

pageTest("The open overview names an outage, and leads to its cause and its instances.", async (page) => {
  await page.goto(hub.url);
  await setTrouble({ down: "bookHotel" });
  const ids = await startMany(hub, "down", 40, "trip", { names: ["bookHotel"] });
  await shows(page, "#attention p", /^bookHotel fails in \d+ % of its attempts since \d\d:\d\d UTC\./);
  await until("all trips are retrying", async () => (await hub.api("GET", "/count?q=retrying:yes")).count === 40);
  await pauseWithTwoClicks(page, "bookHotel");
  await follow(link(page.locator("#attention p", { hasText: "bookHotel fails" }), "Details ›"));
  await shows(page, "#headline", /It is paused\. 0 are running, and 40 are waiting\./);
  await shows(page, "#causes tbody", /^\d\d+ Error: connect ECONNREFUSED for down-\d+ [^:]* 3 RangeError: <b>busy<\/b> [^:]*$/);
  await shows(page, "#rules", /paused bookhotel 40.*Resume…/);
  await shows(page, "#workers", /trips-1/);
  await follow(link(page, "Retrying instances ›"));
  assert.deepEqual((await listedIds(page)).sort(), ids.sort());
  await shows(page, "td.details", /^Retrying bookHotel after Error: connect ECONNREFUSED/);
});

pageTest("axe-core finds nothing on the pages of an incident.", async (page) => {
  // The script does not update a hidden page.
  await page.addInitScript('Object.defineProperty(document, "hidden", { value: true })');
  for (const route of ["", "/health?sort=p95", "/health/activity?name=bookHotel", "/orchestrations/down-1?open=.a0:0"]) {
    await page.goto(hub.url + route);
    assert.deepEqual(await findings(page), [], route);
  }
});

test("After the outage, each node has the worker's own count.", async () => {
  await setTrouble({});
  await hub.api("POST", "/limits/activity/bookHotel/resume");
  await until("all trips complete", async () => (await hub.api("GET", "/count?q=status:completed")).count === 75);
  await until("the outage is over", async () => !(await troubled()).includes("bookHotel"));
  const expected = { ...(await setTrouble({})), trip: { runs: 75, failed: 0 } };
  for (const node of nodes) {
    await until(`the figures are ${JSON.stringify(expected)}`, async () => {
      const { names } = await node.api("GET", "/hubs/default/health");
      return isDeepStrictEqual(Object.fromEntries(names.map(({ name, runs, failed }) => [name, { runs, failed }])), expected);
    });
  }
});

for (const [mode, options] of MODES) {
  pageTest(`The columns sort ${mode}.`, async (page) => {
    await page.goto(`${hub.url}/health`);
    await follow(link(page, "Activities"));
    for (const [column, first] of [["Failed", /^bookHotel /], ["p95", /^step7 /], ["Name", /^bookHotel /], ["Name", /^step9 /]]) {
      await link(page, column).click();
      await shows(page, "#health tbody tr", first);
    }
  }, options);
}

pageTest("A long timeline begins at its open step, joins attempts, and has filters.", async (page) => {
  const steps = () => page.locator("#steps a.step").allInnerTexts();
  await hub.start("tour", "tour");
  await until("the last step waits", async () => (await hub.api("GET", "/orchestrations/tour/steps?limit=100")).items.length === 52);
  await page.goto(`${hub.url}/orchestrations/tour`);
  assert.ok((await link(page, "bookHotel").boundingBox()).y < 880);
  await follow(link(page, "Open"));
  assert.deepEqual(await steps(), ["Timer", "bookHotel"]);
  await follow(link(page, "Failed"));
  await shows(page, "#steps tbody", /^7 step0 4 attempts, RangeError .* 50 bookHotel 2 attempts, RangeError, the next in 60 min/);
  await page.getByLabel("Part of a step's name").fill("STEP");
  await follow(button(page, "Find"));
  assert.deepEqual(await steps(), ["step0"]);
  await page.click("#steps .toggle");
  await until("the row opens to four attempts and three timers", async () => (await steps()).length === 8);
});

pageTest("All charts share a row on a laptop, and a phone shows the current tab.", async (page) => {
  await page.setViewportSize({ width: 1280, height: 800 });
  await page.goto(hub.url);
  assert.equal(new Set(await page.locator(".chart").evaluateAll((all) => all.map((it) => it.offsetTop))).size, 1);
  await page.setViewportSize({ width: 390, height: 800 });
  await page.goto(`${hub.url}/jobs`);
  const { x, width } = await link(page, "Jobs").boundingBox();
  assert.ok(x >= 0 && x + width <= 390, `${x}`);
});

test("The figures name a node that is down.", async () => {
  await nodes[2].process.kill();
  assert.deepEqual((await hub.api("GET", "/health")).missingNodes, [3]);
});
