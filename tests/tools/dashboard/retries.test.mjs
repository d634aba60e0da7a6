// What people see while the server retries an activity. Each test continues with the data of the previous one.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { findings } from "./axe.mjs";
import { startRetried } from "./crawler.mjs";
import { button, follow, link, listedIds, shows } from "./reading.mjs";
import { DURAHUB, Server, cleanUp, launchBrowser, until, withPage } from "./support.mjs";

const MARKUP = `"'><img src=x onerror=alert(1)>`;
const NINE_FAILURES = /has failed 9 times since \d\d:\d\d UTC \(TimeoutError\); next attempt in \d+ (min|s)/;

after(cleanUp);
const [server, browser] = await Promise.all([Server.start(), launchBrowser()]);
const hub = await server.hub("shop");
await hub.worker();

const pageTest = (name, body) => test(name, () => withPage(browser, {}, body));
const retries = async () => (await hub.instance("parcel", "GET", "/steps")).items[1].serverRetries;

pageTest("The list and the timeline say how often an activity has failed.", async (page) => {
  await hub.api("PUT", "/limits/activity/*", { retryForMilliseconds: 86_400_000, retryExcept: ["Declined"] });
  await hub.start("healthy", "ShipFlow", {});
  await hub.start("parcel", "ShipFlow", { fail: "BookCarrier" });
  await hub.untilLongPause("parcel", "BookCarrier");
  await page.goto(`${hub.url}/orchestrations?q=retrying:yes`);
  assert.deepEqual(await listedIds(page), ["parcel"]);
  await shows(page, "td.details", new RegExp(`^BookCarrier ${NINE_FAILURES.source}`));
  await follow(link(page, "parcel"));
  await shows(page, "#headline", /BookCarrier.* has failed 9 times/);
  await shows(page, "#steps tbody", NINE_FAILURES);
  await follow(link(page, "Failed"));
  assert.deepEqual(await page.locator("#steps a.step").allInnerTexts(), ["BookCarrier"]);
  assert.doesNotMatch(await page.innerText("#attention"), /kept failing/);
  await page.goto(`${hub.url}/limits`);
  await shows(page, "main", /retried for 1 ?d.*not retried after Declined/);
});

pageTest("After an hour, a banner names the activity, and two clicks send it again.", async (page) => {
  const hostile = await server.hub("hostile");
  await hostile.python("hostile.py");
  await startRetried(hostile, "a", MARKUP, MARKUP);
  await promisify(execFile)(DURAHUB, ["time", "advance", "61m", `--endpoint=http://${server.grpc}`]);
  await page.goto(hostile.url);
  await shows(page, "#attention", new RegExp(`1 ${MARKUP.replace(/[()]/g, "\\$&")} activity has kept failing`));

  await page.goto(hub.url);
  const banner = page.locator("#attention p", { hasText: "kept failing" });
  await shows(page, "#attention", /1 BookCarrier activity has kept failing for up to .*\. The server still retries\./);
  await follow(link(banner, "Retrying instances ›"));
  assert.deepEqual(await listedIds(page), ["parcel"]);

  // The pause that was running after the jump may end at any moment, so the test needs a fresh one.
  const old = await retries();
  await hub.api("POST", "/activities/BookCarrier/resend");
  const { failures } = await until("the next pause begins", async () => {
    const now = await retries();
    return now.failures > old.failures && now;
  });
  await link(banner, "Resend…").click();
  await follow(button(page, "Resend"));
  await shows(page, "body", /The activities run again now\./);
  await until("the activity fails once more", async () => (await retries()).failures === failures + 1);
});

pageTest("axe-core finds nothing on the pages of a retried activity.", async (page) => {
  // The script does not update a hidden page.
  await page.addInitScript('Object.defineProperty(document, "hidden", { value: true })');
  for (const route of ["/orchestrations", "/orchestrations/parcel?step=1", "/health/activity?name=BookCarrier"]) {
    await page.goto(hub.url + route);
    assert.deepEqual(await findings(page), [], route);
  }
});

pageTest("A finished step keeps its number of attempts, and the banner disappears.", async (page) => {
  const { failures } = await retries();
  await hub.api("PUT", "/limits/activity/BookCarrier", { retryExcept: ["TimeoutError"] });
  await hub.api("POST", "/activities/BookCarrier/resend");
  await hub.untilStatus("parcel", "failed");
  await page.goto(`${hub.url}/orchestrations/parcel`);
  await shows(page, "#steps tbody", new RegExp(`BookCarrier ${failures + 1} attempts,? TimeoutError`));
  await page.locator("#attention p", { hasText: "kept failing" }).waitFor({ state: "detached" });

  await page.goto(`${hub.url}/resend?name=BookCarrier`);
  assert.equal((await page.request.post(page.url())).status(), 409);
});
