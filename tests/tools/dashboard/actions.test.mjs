// Each form of the dashboard has its effect, with and without JavaScript.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { TEXT, field, fill, startUntil, submit, testActions } from "./forms.mjs";
import { MODES, button, link, moreButton, shows } from "./reading.mjs";
import { Server, cleanUp, launchBrowser, withPage } from "./support.mjs";

after(cleanUp);
const [server, browser] = await Promise.all([Server.start(), launchBrowser()]);
let hubs = 0;
const newHub = () => server.hub(`actions${++hubs}`);

for (const [mode, options] of MODES) testActions(browser, newHub, mode, options);

for (const [mode, options] of MODES) {
  test(`The page of an entity shows the answer of a call, ${mode}.`, () =>
    withPage(browser, options, async (page) => {
      const hub = await newHub();
      await hub.worker();
      await hub.api("POST", "/entities/@account@7/calls/add", { input: 5 });
      for (const [input, answer] of [["2", /Result.*7/s], ['"two"', /Error.*TypeError/s]]) {
        await page.goto(`${hub.url}/entities/@account@7`);
        await link(page, "Call…").click();
        await fill(page, { Operation: "add", Input: input });
        await submit(page);
        // Without a script, the page shows a late answer only after a reload. The next call ends after this answer.
        await hub.api("POST", "/entities/@account@7/calls/add", { input: 0 });
        await page.reload();
        await shows(page, "#answer", answer);
      }
    }));
}

for (const [mode, options] of MODES) {
  test(`On a phone, Repair stands out, and the keyboard reaches the other repairs in their menu, ${mode}.`, () =>
    withPage(browser, { ...options, viewport: { width: 390, height: 844 } }, async (page) => {
      const hub = await newHub();
      await hub.worker();
      await startUntil(hub, "failed", "ship", "ShipFlow", { fail: "BookCarrier" });
      await page.goto(`${hub.url}/orchestrations/ship`);
      assert.deepEqual(await page.locator("#main .primary").allInnerTexts(), ["Repair…"]);
      assert.equal(await link(page, "Rewind…").isVisible(), false);
      await moreButton(page).press("Enter");
      for (const label of ["Rewind…", "Reset…", "Restart…"]) {
        await page.keyboard.press("Tab");
        assert.equal(await page.innerText(":focus"), label);
        const { x, width } = await link(page, label).boundingBox();
        assert.ok(x >= 0 && x + width <= 390, `${label} is at ${x}`);
      }
      await page.keyboard.press("Enter");
      await shows(page, "#action", /^Restart ship/);
    }));
}

for (const [mode, options] of MODES) {
  test(`A rejected form keeps its input, ${mode}.`, () =>
    withPage(browser, { ...options, failedLoads: true }, async (page) => {
      const hub = await newHub();
      await hub.start("taken", "Approval");
      await page.goto(hub.url);
      await link(page, "Start…").click();
      const values = { Orchestrator: "Echo", Input: `\n${TEXT}\n`, "Instance id": "taken", Tags: "a=b" };
      await fill(page, { ...values, "Replace an ended": true });
      if (options.javaScriptEnabled !== false) await shows(page, "#not-json", /not JSON/);
      await button(page, "Start").click();
      await shows(page, "#action .problem", /input is not JSON/);
      await fill(page, { "This text is not JSON": true });
      for (const [time, problem] of [["soon", /^Start time: write/], ["10m", /already exists/]]) {
        await fill(page, { "Start time": time });
        await button(page, "Start").click();
        await shows(page, "#action .problem", problem);
        for (const [label, value] of Object.entries(values)) assert.equal(await field(page, label).inputValue(), value);
        assert.ok(await field(page, "Replace an ended").isChecked());
      }
      await fill(page, { "Instance id": "free" });
      await submit(page);
      await shows(page, "h1", /^Echo free$/);

      const putSchedule = (name) => hub.api("PUT", "/server-schedules/s", { cron: ["@yearly"], orchestration: name });
      await putSchedule("Echo");
      await page.goto(`${hub.url}/schedule-update?schedule=s`);
      await putSchedule("Approval");
      await button(page, "Change").click();
      await shows(page, "#action .problem", /[Aa]nother user has changed/);

      await page.goto(`${hub.url}/delete-hub`);
      await fill(page, { "Type the name": "another" });
      await button(page, "Delete").click();
      await shows(page, "#action .problem", /name differs/);
      assert.equal((await hub.instance("free")).input, values.Input);
    }));
}
