// Reads and operates pages in the way of a user: by their visible text.

import assert from "node:assert/strict";
import { until } from "./support.mjs";

/** The end of a test name, and the options of the browser profile. */
export const MODES = [["with JavaScript", {}], ["without JavaScript", { javaScriptEnabled: false }]];

export const link = (scope, name) => scope.getByRole("link", { name, exact: true });
export const button = (scope, name) => scope.getByRole("button", { name, exact: true });
/** The button that opens the menu with rewind, reset and restart on the page of an instance. */
export const moreButton = (page) => page.locator("#head .menu > summary");
export const listedIds = (page) => page.locator("#instances td.instance").allInnerTexts();
export const rowBox = (page, id) => page.getByLabel(`Select ${id}`, { exact: true });

/** Waits until the visible text of an element matches. All white space counts as one space. */
export async function shows(page, selector, pattern) {
  let text = "";
  const matches = async () => {
    text = (await page.locator(`${selector} >> visible=true`).first().innerText()).replace(/\s+/g, " ").trim();
    return pattern.test(text);
  };
  await until(`${selector} shows ${pattern}`, matches).catch((error) => assert.fail(`${error.message}\n${text}`));
}

/** Runs an action that loads another page, and waits for that page. */
export const loading = (page, action) => Promise.all([page.waitForEvent("load"), action()]);
export const follow = (target) => loading(target.page(), () => target.click());

/** Starts instances one after the other, with the ids `PREFIX-0` and so on. Returns the ids, the newest first. */
export async function startMany(hub, prefix, count, name, input, more) {
  const ids = Array.from({ length: count }, (_, index) => `${prefix}-${index}`);
  for (const id of ids) await hub.start(id, name, input, more);
  return ids.reverse();
}
