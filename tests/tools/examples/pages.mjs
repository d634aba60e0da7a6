// Starts an example app, and opens its page at the width of a phone.

import assert from "node:assert/strict";
import path from "node:path";
import { SOURCES, Server, TOOLS, launchBrowser, require, startProcess, withPage } from "../dashboard/support.mjs";

/** A text that is markup, and too wide for a phone. */
export const AWKWARD_TEXT = `<img src=x onerror=alert(1)> "é" ${"w".repeat(50)}`;

/** Calls `body` with the page and the process of the app. Each of the `variables` has the form `NAME=value`. */
export async function withApp(module, variables, body) {
  const example = module.endsWith("chat") ? "chat" : "shop";
  const server = await Server.start(`--apply=${path.join(SOURCES, "../../../examples", example, "hub.toml")}`);
  const app = startProcess("env", [
    `PYTHONPATH=${path.join(SOURCES, "../../..")}`, `GRPC_URL=http://${server.grpc}`, `REST_URL=${server.url}`,
    "TASK_HUB=default", "PORT=0", ...variables, path.join(TOOLS, "python/bin/python"), "-B", "-m", module,
  ]);
  const [url] = (await app.lineWith("Running on")).match(/http:[/\d.:]+/);
  const options = { baseURL: url, viewport: { width: 375, height: 667 }, failedLoads: true };
  await withPage(await launchBrowser(), options, async (page) => {
    const polls = recordPolls(page);
    await page.goto("/");
    await body(page, app);
    assert.deepEqual(polls, [], "a read has returned without a change, and without a wait");
  });
}

function recordPolls(page) {
  const polls = [];
  const lastReads = new Map();
  page.on("request", (request) => {
    if (request.isNavigationRequest()) lastReads.clear();
  });
  page.on("response", (response) => {
    const request = response.request();
    if (request.resourceType() !== "fetch" || request.method() !== "GET") return;
    const tag = response.headers().etag;
    if (response.status() === 304) {
      if (Date.now() - request.timing().startTime < 20_000) polls.push(request.url());
    } else {
      const read = `${request.headers()["if-none-match"]} ${tag}`;
      if (lastReads.get(request.url()) === read) polls.push(request.url());
      lastReads.set(request.url(), read);
    }
  });
  return polls;
}

export function untilShown(page, text) {
  return page.getByText(text, { exact: true }).waitFor();
}

/** Checks the width and the accessibility. If the variable SCREENSHOTS names a folder, also saves a picture there. */
export async function checkLayout(page, name) {
  if (process.env.SCREENSHOTS) await page.screenshot({ path: path.join(process.env.SCREENSHOTS, `${name}.png`) });
  assert.ok(await page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "the page is too wide");
  await page.evaluate(require("axe-core").source);
  const { violations } = await page.evaluate("axe.run()");
  assert.deepEqual(violations.map((violation) => violation.help), []);
}
