// Uses the page of the tool loop in a browser. `test_loop.py` has the script of the model, and checks the effects.

import assert from "node:assert/strict";
import { cleanUp, launchBrowser, withPage } from "../dashboard/support.mjs";
import { checkLayout, untilShown } from "../examples/pages.mjs";

const options = { baseURL: process.argv[2], viewport: { width: 375, height: 667 } };
try {
  await withPage(await launchBrowser(), options, async (page) => {
    const click = (name) => page.getByRole("button", { name }).click();
    await page.goto("/?id=1");
    await page.getByLabel("Your question").fill("Why?");
    await click("Ask");
    await untilShown(page, 'Send this mail? {"text": "<b>first</b>"}');
    await page.reload();
    await page.getByRole("button", { name: "Approve" }).waitFor();
    await checkLayout(page, "agent");
    await click("Approve");
    await untilShown(page, 'Send this mail? {"text": "second"}');
    await click("Reject");
    await untilShown(page, "Step 4: asking the model");
    await click("Stop");
    await untilShown(page, "Status: terminated");
    assert.equal(await page.getByRole("button").count(), 0);
  });
} finally {
  await cleanUp();
}
