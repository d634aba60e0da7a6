// Acceptance criterion 2: axe-core finds nothing on any kind of page, in both themes and at both widths, and no page
// scrolls sideways.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { findings } from "./axe.mjs";
import { startWithTokens } from "./credentials.mjs";
import { buildScene } from "./scene.mjs";
import { cleanUp, launchBrowser, until, withPage } from "./support.mjs";

let server, browser;

before(async () => {
  [server, browser] = await Promise.all([startWithTokens({ viewer: ["viewer@shop"] }), launchBrowser()]);
  const hub = await server.hub("shop");
  await server.hub("empty");
  await buildScene(hub, 21);
  await hub.api("POST", "/jobs", { action: "resume", q: "name:Invoice" });
  await hub.api("PUT", "/server-schedules/yearly", { cron: ["@yearly"], orchestration: "Echo", input: "1" });
  await hub.api("POST", "/server-schedules/yearly/trigger", {});
  await hub.api("POST", "/limits/activity/ChargeCrad/pause");
  await hub.api("PUT", "/limits/orchestration/import-*?perTag=tenant", { concurrent: 1 });
  await hub.api("POST", "/entities/@account@42/signals/add", { input: "1" });
});
after(cleanUp);

const checks = new Map();

/** Adds the test of one page. `prepare` changes the state of the loaded page. */
function check(name, route, { status = 200, user = "operator", ready, prepare } = {}) {
  checks.set(`${name} is accessible`, async (page) => {
    if (ready) await until(`${name} has its data`, ready);
    await page.context().addCookies([{ name: "durahub", value: server.tokens[user], url: server.url }]);
    await page.setViewportSize({ width: 1440, height: 900 });
    assert.equal((await page.goto(server.url + route)).status(), status);
    await prepare?.(page);
    assert.deepEqual(await findings(page), []);
  });
}

checks.set("on a phone, the frame leaves room, and a resume needs no scrolling", async (page) => {
  await page.context().addCookies([{ name: "durahub", value: server.tokens.operator, url: server.url }]);
  await page.setViewportSize({ width: 390, height: 844 });
  for (const route of ["limits", "orchestrations/approval-suspended"]) {
    await page.goto(`${server.url}/hubs/shop/${route}`);
    const { x, y, width, height } = await page.getByRole("link", { name: "Resume…" }).boundingBox();
    assert.ok(x + width <= 390 && y + height <= 844, `${route}: ${x}, ${y}`);
    assert.ok((await page.locator("main").boundingBox()).y < 844 / 4, route);
  }
});

/** Returns the option that clicks some elements and then waits for the last selector. */
const clicks = (...selectors) => ({
  async prepare(page) {
    for (const selector of selectors.slice(0, -1)) await page.locator(selector).first().click();
    await page.waitForSelector(selectors.at(-1));
  },
});
const [HUB, LIST] = ["/hubs/shop", "/hubs/shop/orchestrations"];

check("the login form with an error", "/login/callback", { status: 401 });
check("the list of task hubs with the open menu", "/hubs", clicks(".bar summary", ".menu[open]"));
check("an empty task hub", "/hubs/empty");
check("the list with a selected row", `${LIST}?q=root:yes`, clicks("[name=selected]", "text=1 selected"));
check("an empty list with its open menu", `${LIST}?q=name:None`, clicks("text=Add a condition", ".menu[open]"));
check("a list with an invalid filter", `${LIST}?q=status:none`, { status: 400 });
check("a waiting instance", `${LIST}/order-stuck`);
check("a failed instance with its stack trace", `${LIST}/order-failed`, clicks(".stack summary", ".stack[open]"));
check("a failed instance with its open menu", `${LIST}/order-failed`, clicks("#head summary", "#head .menu[open]"));
check("a failed step without payloads", `${LIST}/order-failed?step=4`, { user: "viewer" });
check("an open group of steps", `${LIST}/gallery?open=.g0:18`);
check("the history with a selected step", `${LIST}/order-failed?tab=history&step=4`);
check("the list of events with a notice", `${LIST}/approval?tab=events&done=raise`, {
  prepare: (page) => page.evaluate(() => (notify("The event was raised."), clearTimeout(noticeTimer))),
});
check("a whole payload", `${HUB}/payload?id=order-done&field=input`);
check("the page of a missing instance", `${LIST}/missing`, { status: 404 });
check("the list of entities", `${HUB}/entities`);
check("the list of locks", `${HUB}/entities?locked=1`);
check("a locked entity", `${HUB}/entities/@account@42`);
check("the list of schedules", `${HUB}/schedules`);
check("a schedule with a run", `${HUB}/schedules/yearly`);
check("the dialog of a schedule", `${HUB}/schedules/yearly`, clicks("text=Change…", "#action"));
check("the list of workers", `${HUB}/workers`);
check("the list of limits", `${HUB}/limits`);
check("the dialog of a limit", `${HUB}/limits`, clicks("text=Add a limit…", "#action"));
check("the list of jobs", `${HUB}/jobs`);
check("a job with skipped instances", `${HUB}/jobs/1`, {
  ready: async () => (await server.api("GET", `${HUB}/jobs/1`)).skipped > 0,
});
check("the overview with an attention line", HUB, {
  ready: async () => (await server.page("operator", HUB)).text.includes("No connected worker handles"),
});
check("the table of the charts", `${HUB}?table=1`);
check("the cluster", "/cluster");
check("the reference of the API", "/api", clicks("main summary", "details[open]"));
check("the types of the API", "/api?types=1");
check("a form on its own page", `${HUB}/settings`);
check("the start dialog", HUB, clicks("text=Start…", "#action summary", "#commands pre"));
check("the dialog of a dry run", `${LIST}?q=name:Invoice`, clicks("text=Purge…", "#action"));
check("the list of keys", "/hubs", clicks(".bar summary", "#show-keys", "#keys"));
check("a dialog with an error", "/hubs/empty", {
  async prepare(page) {
    await page.click("text=Delete task hub…");
    await page.fill("[name=confirm]", "another");
    await clicks("#action .primary", "#action .problem").prepare(page);
  },
});
check("a page whose login has expired", `${LIST}/reminder`, {
  async prepare(page) {
    await page.context().clearCookies();
    await clicks("a.step", "#live[data-state=offline]").prepare(page);
  },
});

// All checks share one tab, because a new browser profile takes longer than most checks.
test("axe-core finds nothing", (t) => withPage(browser, { failedLoads: true }, async (page) => {
  // The script does not update a hidden page. An update would replace elements while axe-core examines them.
  await page.addInitScript(() => Object.defineProperty(document, "hidden", { value: true }));
  for (const [name, run] of checks) await t.test(name, () => run(page));
}));
