// Builds the site below a path, as GitHub Pages serves it, and reads it in a browser. A request to another host fails a test.
/* global document, DOMParser, fetch, innerWidth, location, URL */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import fs from "node:fs";
import path from "node:path";
import { after, before, test } from "node:test";
import { SOURCES, cleanUp, launchBrowser, startProcess, temporaryFolder, withPage } from "../dashboard/support.mjs";

const PROJECT = path.join(SOURCES, "../../..");
const HTML = path.join(PROJECT, "target/site/html");
const SOURCE_URL = "https://repository.invalid/main";

let browser, baseURL;
before(async () => {
  execFileSync(path.join(PROJECT, "deploy/site/build"), { env: { ...process.env, SITE_BASE: "/manual/", SOURCE_URL } });
  const root = temporaryFolder();
  fs.symlinkSync(HTML, path.join(root, "manual"));
  const server = startProcess("python3", ["-u", "-m", "http.server", "--bind=127.0.0.1", `--directory=${root}`, "0"]);
  baseURL = `${(await server.lineWith("Serving")).match(/http:[/\d.:]+/)[0]}manual/`;
  browser = await launchBrowser();
});
after(cleanUp);

const browse = (body, width = 1440) => () => withPage(browser, { baseURL, viewport: { width, height: 900 } }, body);
const allPages = () => fs.readdirSync(HTML, { recursive: true }).filter((it) => it.endsWith(".html") && it !== "404.html");

async function open(page, address) {
  await page.goto(address);
  await page.waitForFunction(() => document.querySelector("#app").__vue_app__);
}

test("each page fits a phone, draws its diagrams, and has working links in each tab", browse(async (page) => {
  const links = new Set();
  for (const address of allPages()) {
    await open(page, address);
    await page.waitForFunction(() => !document.querySelector(".diagram:empty"));
    if (address.includes("concepts/")) assert.ok(await page.locator(".diagram svg").count(), `${address} has no diagram`);
    const tabs = await page.getByRole("tablist").first().getByRole("tab").all();
    for (const tab of [undefined, ...tabs]) {
      await tab?.click();
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${address} is too wide`);
      for (const link of await page.evaluate(() => [...document.links].map((it) => it.href))) links.add(link);
    }
  }
  // Alerts name their remedies by the anchors of GitHub.
  const rules = fs.readFileSync(path.join(PROJECT, "deploy/prometheus/rules.yaml"), "utf8");
  for (const [runbook] of rules.matchAll(/docs\S+\.md#\w+/g)) links.add(baseURL + runbook.replace(".md", ".html"));
  assert.ok(links.size > 500, `only ${links.size} links`);

  const sources = [...links].filter((it) => it.startsWith(SOURCE_URL)).map((it) => it.slice(SOURCE_URL.length).split("#")[0]);
  assert.ok(sources.includes("/examples/java/pom.xml"));
  assert.deepEqual(sources.filter((it) => !fs.existsSync(PROJECT + it)), []);
  assert.deepEqual(await page.evaluate(findBrokenLinks, [...links]), []);
}, 390));

/** Runs in the browser. */
async function findBrokenLinks(links) {
  const targets = new Map();
  const broken = [];
  for (const { origin, pathname, hash, href } of links.map((it) => new URL(it))) {
    if (origin !== location.origin) continue;
    if (!targets.has(pathname)) {
      const response = await fetch(pathname);
      targets.set(pathname, response.ok && new DOMParser().parseFromString(await response.text(), "text/html"));
    }
    const target = targets.get(pathname);
    if (!target || (hash && !target.getElementById(decodeURIComponent(hash.slice(1))))) broken.push(href);
  }
  return broken;
}

test("the search leads to the answer", browse(async (page) => {
  await open(page, "");
  for (const [words, answer] of [
    ["junit", "docs/reference/test-kits.html#junit-5"],
    ["monthly billing", "docs/patterns/monitor.html#follow-the-calendar"],
    ["DurahubSpaceLow", "docs/alerts.html#durahubspacelow"],
    ["max_payload_bytes", "docs/reference/settings.html#limitsmax_payload_bytes"],
  ]) {
    await page.getByRole("button", { name: "Search" }).click();
    await page.getByRole("searchbox").fill(words);
    await page.locator(`.results li:nth-child(-n + 3) > a[href$="${answer}"]`).click();
    await page.waitForURL(answer);
  }
}));

test("the index and the navigation show ten pages, and fold the others", browse(async (page) => {
  await open(page, "docs/");
  const [index, navigation] = [page.getByRole("main"), page.locator(".VPSidebar")];
  const tenPages = await index.locator("ol a").allInnerTexts();
  assert.equal(tenPages.length, 10);
  assert.deepEqual(await navigation.getByRole("link").allInnerTexts(), tenPages);
  assert.equal(await navigation.locator("a").count(), await index.locator("li a").count());

  const saga = index.getByRole("link", { name: "Saga", exact: true });
  assert.ok(await saga.isHidden());
  await index.getByText("Patterns", { exact: true }).click();
  await saga.waitFor();
}));

test("a reader chooses a language once", browse(async (page) => {
  await open(page, "docs/tutorial.html");
  await page.getByRole("tab", { name: "Java" }).first().click();
  await page.getByText("mvn test").waitFor();
  assert.doesNotMatch(await page.getByRole("main").innerText(), /pytest/);
  await page.locator(".VPSidebar").getByText("Patterns", { exact: true }).click();
  await page.getByRole("link", { name: "Saga", exact: true }).click();
  await page.getByText("static void trip").waitFor();
  await page.reload();
  await page.getByText("static void trip").waitFor();
}));
