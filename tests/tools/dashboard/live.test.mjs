// Open pages follow the server without disturbing their user (acceptance criterion 4 of the dashboard).

import assert from "node:assert/strict";
import { once } from "node:events";
import path from "node:path";
import { after, test } from "node:test";
import { startMany as startThousands } from "./bulk.mjs";
import { button, follow, link, listedIds, rowBox, shows, startMany } from "./reading.mjs";
import { SOURCES, Server, TOOLS, cleanUp, launchBrowser, startProcess, temporaryFolder } from "./support.mjs";
import { until, withPage } from "./support.mjs";

after(cleanUp);
const [server, browser] = await Promise.all([Server.start(), launchBrowser()]);
let hubs = 0;

/** Defines a test with its own task hub, which contains the pending instance `first`. */
function pageTest(name, body, options = {}) {
  test(name, async () => {
    const hub = await server.hub(`live${++hubs}`);
    await hub.start("first", "Approval");
    await withPage(browser, options, (page) => body(page, hub));
  });
}

/** Stops the time in all tabs, and counts the requests of the script in the variable `requests`. */
async function stopClock(page) {
  await page.clock.install({ time: 0 });
  await page.clock.pauseAt(Date.now());
  await page.context().addInitScript(() => {
    const send = fetch;
    Object.assign(window, { requests: 0, fetch: (...args) => (window.requests++, send(...args)) });
  });
}

async function suspend(hub, id) {
  await hub.instance(id, "POST", "/suspend", {});
  await hub.untilStatus(id, "suspended");
}

const row = (id) => `tr[data-key="${id}"]`;
const checkedIds = (page) => page.locator("[name=selected]:checked").evaluateAll((all) => all.map((it) => it.value));

pageTest("Eight tabs show a change within one second.", async (page, hub) => {
  await stopClock(page);
  const views = [
    ["/orchestrations/first", "#headline", /^Suspended/],
    ["/orchestrations", row("first"), /^suspended/],
    ["/orchestrations?q=status:suspended", "#end", /^1 instance/],
    ["", "#counts", /1 suspended/],
  ];
  const tabs = [];
  for (const [route, selector, pattern] of [...views, ...views]) {
    const tab = tabs.length === 0 ? page : await page.context().newPage();
    await tab.goto(hub.url + route);
    tabs.push([tab, selector, pattern]);
  }
  await suspend(hub, "first");
  await page.clock.runFor(999);
  for (const tab of tabs) await shows(...tab);
});

pageTest("The server answers the request for an unchanged page without content.", async (page, hub) => {
  await stopClock(page);
  await page.goto(`${hub.url}/orchestrations/first`);
  const [response] = await Promise.all([page.waitForResponse(page.url()), page.clock.runFor(999)]);
  assert.equal(response.status(), 204);
});

pageTest("Check marks, an open menu, typed text and the scroll position survive an update.", async (page, hub) => {
  await startMany(hub, "row", 45, "Approval");
  await page.goto(`${hub.url}/orchestrations`);
  await rowBox(page, "row-40").check();
  await page.getByText("Add a condition").click();
  await page.getByLabel("Value").fill("half a wo");
  await page.evaluate("scrollTo(0, 300)");
  await hub.start("newer", "Approval");
  await suspend(hub, "row-40");
  await shows(page, row("row-40"), /^suspended/);
  assert.deepEqual(await checkedIds(page), ["row-40"]);
  await shows(page, "#scope", /^1 selected/);
  assert.equal(await page.evaluate("scrollY"), 300);
  assert.equal(await page.locator(".menu[open] input:focus").inputValue(), "half a wo");
});

pageTest("A part with selected text waits for its update until the selection ends.", async (page, hub) => {
  await page.goto(`${hub.url}/orchestrations/first`);
  await page.locator("#headline p").first().selectText();
  await suspend(hub, "first");
  await shows(page, "#head", /suspended/);
  assert.match(await page.evaluate("String(getSelection())"), /No worker is connected/);
  await page.evaluate("getSelection().removeAllRanges()");
  await shows(page, "#headline", /^Suspended/);
});

pageTest("A double click opens one form, which keeps its input during an update.", async (page, hub) => {
  await stopClock(page);
  await page.goto(`${hub.url}/orchestrations/first`);
  await link(page, "Raise event…").evaluate((it) => (it.click(), it.click()));
  await page.getByLabel("Event name").fill("appr");
  assert.equal(await page.evaluate("requests"), 1);
  await suspend(hub, "first");
  await page.clock.runFor(999);
  await shows(page, "#headline", /^Suspended/);
  assert.equal(await page.locator("dialog input:focus").inputValue(), "appr");
});

pageTest("New instances do not move the list until the user asks for them.", async (page, hub) => {
  await page.goto(`${hub.url}/orchestrations`);
  const position = await page.locator(row("first")).boundingBox();
  const ids = await startMany(hub, "new", 11, "Approval");
  await shows(page, "#newer", /^11 new$/);
  await link(page, "Skip to the content").press("Enter");
  await hub.start("last", "Approval");
  await shows(page, "#newer", /^12 new$/);
  assert.deepEqual(await listedIds(page), ["first"]);
  assert.deepEqual(await page.locator(row("first")).boundingBox(), position);
  await follow(link(page, "12 new"));
  assert.deepEqual(await listedIds(page), ["last", ...ids, "first"]);
});

pageTest("Back restores the filter, the page and the scroll position of the list.", async (page, hub) => {
  // Work without a worker would add a banner after ten seconds, and the browser would adjust the position to it.
  await hub.instance("first", "POST", "/terminate");
  const ids = await startMany(hub, "row", 95, "Echo", undefined, { scheduledStartAt: "2100-01-01T00:00:00Z" });
  await page.goto(`${hub.url}/orchestrations?q=name:Echo`);
  await follow(link(page, "Older ›"));
  await page.evaluate("scrollTo(0, 300)");
  await follow(link(page, "row-30"));
  await page.goBack();
  assert.deepEqual(await listedIds(page), ids.slice(50));
  assert.equal(await page.getByLabel("Filter").inputValue(), "name:Echo");
  await until("the scroll position returns", () => page.evaluate("scrollY === 300"));
});

pageTest("Back selects the same instances, although a new instance has moved the rows.", async (page, hub) => {
  await startMany(hub, "row", 3, "Echo");
  await page.goto(`${hub.url}/orchestrations`);
  await rowBox(page, "row-1").check();
  await follow(link(page, "first"));
  await hub.start("newer", "Echo");
  await page.goBack();
  await shows(page, "#scope", /^1 selected/);
  assert.deepEqual(await checkedIds(page), ["row-1"]);
});

pageTest("Back, forward and reload restore the selected step.", async (page, hub) => {
  await hub.instance("first", "POST", "/events/approve", { input: "4711" });
  await page.goto(`${hub.url}/orchestrations/first`);
  await link(page, "approve").click();
  await shows(page, "#panel", /^approve.*in the inbox/);
  for (const [move, title] of [["goBack", /^Instance/], ["goForward", /^approve/], ["reload", /^approve/]]) {
    await page[move]();
    await shows(page, "#panel", title);
  }
});

for (const [name, toggle, state] of [
  ["The key r stops and resumes the updates.", (page) => page.keyboard.press("r"), /^paused, 10 s old$/],
  // A headless browser never hides a tab.
  ["A hidden tab sends no requests.", (page) => page.evaluate(() => {
    Object.defineProperty(document, "hidden", { value: !document.hidden, configurable: true });
  }), /^live$/],
]) {
  pageTest(name, async (page, hub) => {
    await stopClock(page);
    await page.goto(`${hub.url}/orchestrations/first`);
    await toggle(page);
    await suspend(hub, "first");
    await page.clock.runFor(10_000);
    assert.equal(await page.evaluate("requests"), 0);
    await shows(page, "#live", state);
    await toggle(page);
    await page.clock.runFor(999);
    await shows(page, "#headline", /^Suspended/);
    await shows(page, "#live", /^live$/);
  });
}

pageTest("The page of a missing instance shows the instance after its start.", async (page, hub) => {
  await page.goto(`${hub.url}/orchestrations/later`);
  await shows(page, "#error", /later/);
  await hub.start("later", "Echo");
  await shows(page, "h1", /^Echo later$/);
}, { failedLoads: true });

test("A page keeps its data in grey while the server is down, and then recovers.", async () => {
  // No other test uses this address, so the port stays free during the restart.
  const data = `--data-dir=${temporaryFolder()}`;
  const own = await Server.start(data, "--http-addr=127.0.20.4:0");
  const hub = await own.hub();
  await hub.start("first", "Approval");
  await withPage(browser, { failedLoads: true }, async (page) => {
    const colours = () => page.locator("main").evaluate((main) => getComputedStyle(main).filter);
    await page.goto(`${hub.url}/orchestrations/first`);
    await link(page, "Suspend…").click();
    await page.getByLabel("Reason").fill("lunch");
    await own.process.kill();
    await shows(page, "#connection", /^The server does not answer\. This page shows the data of \d/);
    await shows(page, "#live", /^offline, \d+ s old$/);
    await shows(page, "#headline", /No worker is connected/);
    assert.equal(await colours(), "grayscale(1)");
    await button(page, "Suspend").click();
    await shows(page, "#action .problem", /^The outcome is unknown/);

    await Server.start(data, `--http-addr=${new URL(own.url).host}`);
    await shows(page, "#live", /^live$/);
    assert.deepEqual([await colours(), await page.isVisible("#connection")], ["none", false]);
    await follow(button(page, "Suspend"));
    await shows(page, "#headline", /^Suspended.*lunch/);
  });
});

test("The script passes the strict checks of TypeScript.", async () => {
  const { child, lines } = startProcess(path.join(TOOLS, "browser/node_modules/.bin/tsc"), [
    ..."--allowJs --checkJs --strict --noEmit --skipLibCheck --target es2022".split(" "),
    path.join(SOURCES, "../../../src/http/dashboard/assets/app.js"),
  ]);
  assert.equal((await once(child, "close"))[0], 0, lines.join("\n"));
});

pageTest("A search with few matches continues in steps, and the user can stop it.", async (page, hub) => {
  await startThousands(hub, "Other", 10_500);
  let release;
  const held = new Promise((resolve) => (release = resolve));
  await page.route(/found=/, (route) => held.then(() => route.abort()), { times: 1 });
  // No index answers a name with `*`.
  await page.goto(`${hub.url}/orchestrations?q=name:Approval*`);
  await shows(page, "#end", /^0 found. The search is not complete, and has reached/);
  await link(page, "Stop").click();
  release();
  await link(page, "Continue").click();
  await shows(page, "#end", /^1 instance/);
  assert.deepEqual(await listedIds(page), ["first"]);
}, { failedLoads: true });
