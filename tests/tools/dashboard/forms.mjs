// Fills and submits the forms of the dashboard, and describes what each form must do.

/* global addEventListener, window -- Functions for the page use them. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import path from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { follow, link, moreButton, shows } from "./reading.mjs";
import { DURAHUB, WAIT_LIMIT, until, withPage } from "./support.mjs";

/** Text that a shell changes unless the command quotes it. */
export const TEXT = `it's "$HOME" \`id\` \\ é`;
const PAYLOAD = JSON.stringify(TEXT.replace(" é", ""));

/** The buttons that the page of an instance has in its menu. */
const IN_MENU = ["Rewind…", "Reset…", "Restart…"];

const read = (hub, route) => hub.server.request("GET", `/hubs/${hub.name}${route}`);
const exists = async (hub, id) => (await read(hub, `/orchestrations/${id}`)).status !== 404;
export const find = async (hub, filter) => (await hub.api("GET", `/orchestrations?q=${encodeURIComponent(filter)}`)).items;
export const field = (page, label) => page.locator("#action").getByLabel(new RegExp(`^${label}`));
export const submit = (page) => follow(page.locator("#action button.primary"));
export const CONFIRM = "#question button";

export async function startUntil(hub, status, id, ...rest) {
  await hub.start(id, ...rest);
  return hub.untilStatus(id, status);
}

/** Fills fields by the beginnings of their labels. The value `true` chooses a radio button. */
export async function fill(page, values) {
  await page.locator("#action").waitFor();
  for (const [label, value] of Object.entries(values)) {
    await (value === true ? field(page, label).check() : field(page, label).fill(value));
  }
}

/** Runs the command that the form shows for its current input. */
export async function runCommand(page, label) {
  await page.getByText("The same from a terminal").click();
  // The clock stands still, so the page requests only the commands for the final input.
  const isEdited = await page.evaluate("window.isEdited");
  if (isEdited) {
    const old = await page.locator("#commands pre").first().elementHandle();
    await page.clock.runFor(200);
    await until("the commands follow the input", () => old.evaluate((it) => !it.isConnected));
  }
  const command = await page.locator("#commands .block", { hasText: label }).locator("pre").textContent();
  const env = { PATH: path.dirname(DURAHUB) + path.delimiter + process.env.PATH, POWERSHELL_TELEMETRY_OPTOUT: "1" };
  const shell = (await page.evaluate("navigator.userAgent")).includes("Windows") ? "pwsh" : "sh";
  const { stdout } = await promisify(execFile)(shell, ["-c", command], { env, timeout: WAIT_LIMIT });
  assert.doesNotMatch(stdout, /"type":"[^"]*\/api#/, command);
}

async function prepareCommands(page) {
  await page.clock.install({ time: 0 });
  await page.clock.pauseAt(Date.now());
  await page.addInitScript(() => addEventListener("input", () => (window.isEdited = true)));
}

/** Each test receives `act(route, link, values, effect)`, which opens a form, fills it, and makes its change. */
const ACTIONS = {
  async "Suspend, resume and an event control an instance."(hub, act) {
    const id = "-a/b 'c'";
    const route = `/orchestrations/-?id=${encodeURIComponent(id)}`;
    await startUntil(hub, "running", id, "Approval");
    await act(route, "Suspend…", { Reason: TEXT });
    await hub.untilStatus(id, "suspended");
    assert.ok((await hub.instance(id, "GET", "/waiting")).items[0].text.includes(TEXT));
    await act(route, "Resume…");
    await hub.untilStatus(id, "running");
    await act(route, "Raise event…", { "Event name": "approve", Data: PAYLOAD });
    assert.equal((await hub.untilStatus(id, "completed")).output, PAYLOAD);
  },

  async "Terminate and purge include the children, unless the user excludes them."(hub, act) {
    await hub.start("tree", "Parent", "Approval");
    await hub.untilStatus("tree:child", "running");
    await act("/orchestrations/tree", "Terminate…", { Output: PAYLOAD }, /Also terminate 1 running child/);
    assert.equal((await hub.untilStatus("tree", "terminated")).output, PAYLOAD);
    await hub.untilStatus("tree:child", "terminated");
    await act("/orchestrations/tree", "Purge…", { "Do not change the children": true }, /Also purge 1 child/);
    assert.deepEqual([await exists(hub, "tree"), await exists(hub, "tree:child")], [false, true]);
  },

  async "Rewind and restart run a failed instance again."(hub, act) {
    const first = await startUntil(hub, "failed", "ship", "ShipFlow", { fail: "BookCarrier" });
    const failsAfter = (earlier) => until("the instance fails again", async () => {
      const now = await hub.untilStatus("ship", "failed");
      return now.completedAt !== earlier.completedAt && now;
    });
    await act("/orchestrations/ship", "Rewind…");
    const rewound = await failsAfter(first);
    assert.equal(rewound.createdAt, first.createdAt);
    await act("/orchestrations/ship", "Restart…");
    assert.notEqual((await failsAfter(rewound)).createdAt, first.createdAt);
    await act("/orchestrations/ship", "Restart…", { "Use a new id": true });
    assert.equal((await find(hub, "name:ShipFlow")).length, 2);
  },

  async "A limit is added, paused, resumed and lifted."(hub, act) {
    const state = async () => (await hub.api("GET", "/limits")).items.map((it) => [it.name, it.settings.concurrent]);
    await act("/limits", "Add a limit…", { Name: "charge card*", "At the same time": "2", "Send an activity": "PT2M" });
    assert.equal((await hub.api("GET", "/limits")).items[0].settings.leaseMilliseconds, 120_000);
    await act("/limits", "Pause…");
    assert.deepEqual(await state(), [["charge card*", 0]]);
    await act("/limits", "Resume…");
    assert.deepEqual(await state(), [["charge card*", 2]]);
    await act("/limits", "Lift…");
    assert.deepEqual(await state(), []);
  },

  async "A limit lets the server retry, and a resend ends a long pause."(hub, act) {
    const rule = { "A failed activity is retried for": "1d", "Except errors that contain": "Declined, it's $HOME" };
    await act("/limits", "Add a limit…", { Name: "BookCarrier", ...rule });
    const { retryForMilliseconds, retryExcept } = (await hub.api("GET", "/limits")).items[0].settings;
    assert.deepEqual([retryForMilliseconds, retryExcept], [86_400_000, ["Declined", "it's $HOME"]]);
    await hub.start("retried", "ShipFlow", { fail: "BookCarrier" });
    await hub.untilLongPause("retried", "BookCarrier");
    // Now the failure of the next attempt reaches the code.
    await hub.api("PUT", "/limits/activity/BookCarrier", { retryForMilliseconds: 1000, retryExcept: ["gateway"] });
    await act("/health/activity?name=BookCarrier", "Resend…");
    await hub.untilStatus("retried", "failed");
    await hub.api("DELETE", "/limits/activity/BookCarrier");
  },

  async "A purge deletes the state of an entity."(hub, act) {
    const state = async () => (await read(hub, "/entities/@account@8")).body.state;
    await hub.api("POST", "/entities/@account@8/signals/add", { input: "12" });
    await until("the entity has a state", state);
    await act("/entities/@account@8", "Delete…", {}, /state \(2 B\)/);
    assert.ok(!(await state()));
  },

  async "A timer fires at once."(hub, act) {
    await startUntil(hub, "running", "timer", "Reminder", 3600);
    await act("/orchestrations/timer?tab=history&step=0", "Fire…");
    await hub.untilStatus("timer", "completed");
  },

  async "An operator completes an activity that hangs."(hub, act) {
    await startUntil(hub, "running", "stuck", "OrderFlow", { payWith: "Unknown" });
    await until("the payment waits", async () => (await hub.instance("stuck", "GET", "/steps")).items[3]);
    await act("/orchestrations/stuck?tab=history&step=3", "Change…", { "Complete it": true, Result: PAYLOAD });
    await hub.untilStatus("stuck", "completed");
    assert.equal((await hub.instance("stuck", "GET", "/steps/3")).output, PAYLOAD);
  },

  async "The start form uses all fields, and can copy and replace an instance."(hub, act) {
    const valuesOf = ({ name, input, version, tags }) => [name, input, version, tags];
    const expected = ["Echo", PAYLOAD, "3", { tenant: "a, b", sum: "1=1" }];
    const Tags = "tenant=a, b\nsum=1=1";
    await act("", "Start…", { Orchestrator: "Echo", Input: PAYLOAD, "Instance id": "echo", Version: "3", Tags });
    assert.deepEqual(valuesOf(await hub.untilStatus("echo", "completed")), expected);
    const later = { "Instance id": "echo", "Start time": "2100-01-31T08:00:00Z", "Replace an ended": true };
    await act("/orchestrations/echo", "Start similar…", later, undefined, /This replaces echo/);
    const similar = await hub.untilStatus("echo", "pending");
    assert.deepEqual(valuesOf(similar), expected);
    assert.match(similar.scheduledStartAt, /^2100-01-31T08:00:00/);
  },

  async "Signals and calls create and change an entity."(hub, act) {
    await act("/entities", "Signal…", { "Entity id": "@account@7", Operation: "add", Input: "5" });
    await act("/entities/@account@7", "Signal…", { Operation: "add", Input: "-3" });
    await act("/entities/@account@7", "Call…", { Operation: "add", Input: "1" });
    await until("the state is 3", async () => (await read(hub, "/entities/@account@7")).body.state === "3");
  },

  async "A schedule of the server is created, changed, run, paused, resumed and deleted."(hub, act) {
    const [route, state] = ["/schedules/yearly", () => hub.api("GET", "/server-schedules/yearly")];
    const values = { "Name of": "yearly", Cron: "0 0 1 1 *", "Time zone": "Asia/Tokyo", Orchestrator: "Echo" };
    await act("/schedules", "Create…", { ...values, Input: PAYLOAD, Tags: "tenant=a, b" });
    const { settings } = await state();
    await act(route, "Change…", { Jitter: "5m", "Run both": true });
    assert.deepEqual((await state()).settings, { ...settings, jitterSeconds: 300, overlap: "allow" });
    await act(route, "Trigger…");
    await act(route, "Backfill…", { From: "2020-01-01T00:00:00Z", To: "2021-01-01T00:00:00Z", "All at once": true });
    const { runs } = await state();
    assert.deepEqual([runs.length, runs[0].instanceId], [2, "yearly-2020-12-31T15:00:00Z"]);
    for (const run of runs) assert.equal((await hub.untilStatus(run.instanceId, "completed")).output, PAYLOAD);
    for (const [label, isPaused] of [["Pause…", true], ["Resume…", false]]) {
      await act(route, label);
      assert.equal((await state()).isPaused, isPaused);
    }
    await act(route, "Delete…");
    assert.equal((await read(hub, "/server-schedules/yearly")).status, 404);
  },

  async "A task hub is created, gets a retention, and is deleted."(hub, act) {
    const own = { server: hub.server, name: `${hub.name}x` };
    await act("/../../hubs", "Create…", { Name: own.name });
    await act(`/../${own.name}`, "Change settings…", { "Keep completed": "12h", "Keep failed": "off" });
    const { completed, failed, terminated } = (await read(own, "")).body.hub.retention;
    assert.deepEqual([completed.milliseconds, failed.milliseconds], [12 * 3_600_000, 0]);
    assert.deepEqual([failed.isDefault, terminated.isDefault], [false, true]);
    await act(`/../${own.name}`, "Delete task hub…", { "Type the name": own.name });
    assert.equal((await read(own, "")).status, 404);
  },
};

/** The command line does not have these actions, or asks before it acts. */
const HTTP_ACTIONS = {
  async "A reset shows the steps that run again."(hub, act) {
    const old = await startUntil(hub, "completed", "again", "ShipFlow", {});
    await act("/orchestrations/again?tab=history&step=1", "Reset here…", {}, /BookCarrier \(step 1\) has completed/);
    assert.notEqual((await hub.untilStatus("again", "completed")).executionId, old.executionId);
  },

  async "A schedule is run, paused, resumed and deleted."(hub, act) {
    const untilState = (state) =>
      until(`the schedule is ${state}`, async () => (await hub.api("GET", "/schedules")).items[0]?.state === state);
    await act("/schedules", "Run now…", { "Instance id": "extra" });
    assert.equal((await hub.untilStatus("extra", "completed")).output, '"report"');
    for (const [label, state] of [["Pause…", "paused"], ["Resume…", "active"], ["Delete…", undefined]]) {
      await act("/schedules", label);
      await untilState(state);
    }
  },
};

/** Tests all actions in one way. With the label of a `command`, runs this command instead of submitting the form. */
export function testActions(browser, newHub, way, options, command = undefined) {
  test(`The actions work ${way}.`, (t) => withPage(browser, { ...options, failedLoads: true }, async (page) => {
    const hub = await newHub();
    const worker = await hub.worker("--schedule");
    if (command) await prepareCommands(page);
    const act = async (route, label, values = {}, effect = undefined, question = undefined) => {
      await page.goto(hub.url + route);
      if (IN_MENU.includes(label)) await moreButton(page).click();
      // The line about a failing activity has a link "Pause…" too.
      await link(page.locator("#main"), label).click();
      await fill(page, values);
      if (effect) await shows(page, "#action", effect);
      if (command) return runCommand(page, command);
      if (question) {
        await page.locator("#action button.primary").click();
        await shows(page, "#question", question);
        await follow(page.locator(CONFIRM));
      } else {
        await submit(page);
      }
      assert.deepEqual(await page.locator("main .problem, #error").allInnerTexts(), []);
    };
    for (const [name, body] of Object.entries({ ...ACTIONS, ...(command === "Command line" ? {} : HTTP_ACTIONS) })) {
      await t.test(name, () => body(hub, act));
    }
    await worker.kill();
  }));
}
