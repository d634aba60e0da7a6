// Acceptance criterion 3: hostile text in stored fields, parameters and forms runs no script and breaks no page. A
// panic would end the server, so each test also shows that its input causes none.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { crawl, fillAllFields, startRetried } from "./crawler.mjs";
import { send } from "./credentials.mjs";
import { cleanUp, launchBrowser, Server, withPage } from "./support.mjs";

const MARKUP = `"'></textarea></title><script>alert(1)</script><img src=x onerror=alert(1)>`;
const MIXED = `javascript:alert(1)//\u202e\u2066\x1b${MARKUP}&lt;\\`;
const IDS = ["..", ".", "-", "a/b", "a+b%2F", "a+b", "?id=x#y&z", "//evil.com", "\\a;b", " a, b* ", "javascript:a()"];

const TEXTS = [MIXED, "\0\r\nSet-Cookie: a=b", "€".repeat(1100), "@", "@İ@", '"'];
const NUMBERS = ["0", "-1", "4294967295", "18446744073709551615"];
const TIMES = ["+292277026596-12-04T15:30:07Z", "-292277022657-01-27T08:29:52Z", "2026-00-00", "2026-01-0€"];
// The parser humantime panics on the first value.
const DURATIONS = ["18446744073709551615s1000ms", "292y", "9999999999y", "0s"];
const FILTERS = [
  ...TIMES.flatMap((time) => [`created:${time}`, `ended:${time}..${time}`]),
  ...DURATIONS.flatMap((duration) => [`idle:${duration}`, `created:-${duration}`]),
  ...["id", "name", "parent", "tag", "error"].map((key) => `${key}:"\\u0000=${"€".repeat(1100)}"`),
  "id:*", 'id:""*', "id:€*", 'id:"\\ud800"', "id:,", "id:\u{10ffff}*", "created:..", "ended:2030-01-01..2020-01-01",
  "a: ".repeat(3000), ...TEXTS,
];

/** Forged page tokens for each order of a list. Their cursors lie before and after all rows. */
const TOKENS = [-3n, -2n, -1n, 0n, 1n, 2n, 3n].flatMap((order) => {
  const varint = (n) => (n < 128n ? [Number(n)] : [Number(n & 127n) | 128, ...varint(n >> 7n)]);
  const token = (time, id) => [8, ...varint(BigInt.asUintN(64, order)), 16, ...varint(time), 26, 1, id];
  return [token(2n ** 63n, 0), token(2n ** 63n - 1n, 127)].map((bytes) => Buffer.from(bytes).toString("base64url"));
});

/** Returns the hostile values for the parameter or field with this name. */
function valuesFor(name) {
  if (name === "q") return FILTERS;
  if (name === "page") return [MIXED, ...NUMBERS, ...TOKENS];
  if (name === "open") return [MIXED, ...NUMBERS.flatMap((number) => [`:${number}`, `.4:${number}`])];
  if (/^(step|found|job|node|partition|rate|limit)$/.test(name)) return [MIXED, ...NUMBERS];
  return /^(at|as-of|newest|since|failed|retry-for)$/.test(name) ? [MIXED, ...TIMES, ...DURATIONS] : TEXTS;
}

let server, browser;

before(async () => ([server, browser] = await Promise.all([Server.start("--partitions=2"), launchBrowser()])));
after(cleanUp);

async function hubWithWorker(name) {
  const hub = await server.hub(name);
  await hub.python("hostile.py");
  return hub;
}

/** Sends a request, and checks that the answer is harmless. */
async function request(route, options) {
  const what = `${route.slice(0, 300)} ${JSON.stringify(options ?? "").slice(0, 300)}`;
  const answer = await send(server.url + route, options).catch((error) =>
    assert.fail(`${what}: ${error}\n${server.process.lines.slice(-3).join("\n")}`));
  const { status, headers, text } = answer;
  assert.ok(status < 500, `${what}: ${status} ${text.slice(0, 300)}`);
  assert.match(headers.location ?? "/", /^\/(?![/\\])/, what);
  assert.equal(headers["set-cookie"], undefined, what);
  if (headers["content-type"]?.includes("html")) {
    assert.ok(!/<script>|<img src=x|"'>/.test(text), `${what} contains hostile markup`);
    assert.ok(!/ (href|src|action)="(?!#|\/(?![/\\]))/.test(text), `${what} links to another site`);
    const visible = text.replace(/<textarea[^<]*|<[^>]*>/g, "");
    assert.ok(!/[\0\x1b\u202e\u2066]/.test(visible), `${what} shows a control character`);
  }
  return answer;
}

/** Requests a page that must be complete. */
async function wholePage(route) {
  const { status, headers, text } = await request(route);
  assert.equal(status, 200, route);
  if (headers["content-type"].includes("html")) {
    assert.ok(!text.includes("data-failed"), `a part of ${route} has failed`);
    return text;
  }
  assert.match(`${headers["content-type"]} ${headers["content-disposition"]}`, /^(text\/plain|text\/csv|application\/json).* attachment;/, route);
  return "";
}

/** Opens pages in the browser. No page may be wider than a narrow or a wide window. */
function openAll(routes) {
  return withPage(browser, {}, async (page) => {
    const tooWide = [];
    for (const route of routes) {
      assert.equal((await page.goto(server.url + route)).status(), 200, route);
      for (const width of [390, 1440]) {
        await page.setViewportSize({ width, height: 900 });
        const actual = await page.evaluate(() => document.documentElement.scrollWidth);
        if (actual > width) tooWide.push(`${route.slice(0, 200)} has ${actual} of ${width} px`);
      }
    }
    assert.deepEqual(tooWide, []);
  });
}

test("every page shows hostile names and payloads as text", async () => {
  const hub = await hubWithWorker("markup");
  await fillAllFields(hub, MARKUP.padEnd(100, "W"), MIXED.padEnd(1000, "W"), `${MIXED}\0`);
  await startRetried(hub, "retried", MIXED.padEnd(1000, "W"), `${MIXED}\0`, [`${MARKUP}!`.padEnd(200, "W")]);
  const routes = await crawl("/hubs/markup", wholePage);
  for (const part of ["step=11", "tab=events", "field=error", "field=state", "schedule=", "like=", "/jobs/1", "/retried?"]) {
    assert.ok(routes.some((route) => route.includes(part)), `the crawler has reached ${part}`);
  }
  const kindOf = (route) => route.replace(/(?<!tab)=[^&]*/g, "");
  const pages = routes.filter((route) => !/download=|export\?|field=history|range=|table=/.test(route));
  await openAll(new Map(pages.reverse().map((route) => [kindOf(route), route])).values());
});

test("each instance opens from the list and from the search, whatever its id is", async () => {
  const hub = await server.hub("ids");
  for (const id of IDS) await hub.start(id, MIXED, null, { version: MIXED });
  await wholePage("/hubs/ids/workers");
  await withPage(browser, {}, async (page) => {
    await page.goto(`${hub.url}/orchestrations`);
    const links = await page.$$eval(".instance a", (links) => links.map((link) => [link.textContent, link.href]));
    // Quotes make the spaces around an id visible.
    const shown = new Map(IDS.map((id) => [id === id.trim() ? id : `"${id}"`, id]));
    assert.deepEqual(links.map(([text]) => text).sort(), [...shown.keys()].sort());
    for (const [text, url] of links) {
      const id = shown.get(text);
      await page.goto(url);
      assert.equal(await page.textContent("h1 .id"), id);
      const form = await page.getAttribute("a:text('Terminate…')", "href");
      assert.equal((await request(form, { form: {} })).status, 302, id);
      assert.equal((await hub.instance(id, "GET", "/steps")).items[0].kind, "termination", id);
      // The search ignores spaces around a pasted id.
      if (id !== id.trim()) continue;
      const { headers } = await request(`/hubs/ids/search?q=${encodeURIComponent(id)}`);
      assert.equal(server.url + headers.location, url);
    }
  });
});

test("huge and deeply nested payloads leave the pages small, and their downloads are exact", async () => {
  const hub = await hubWithWorker("huge");
  const payloads = {
    line: "W".repeat(1_000_000),
    brackets: "[".repeat(100_000) + "]".repeat(100_000),
    // The page cuts these two texts inside a character and inside an escape.
    characters: JSON.stringify("😀".repeat(10_000)),
    escapes: JSON.stringify("\\".repeat(10_000)),
    json: JSON.stringify({ [MIXED]: [MIXED, {}, []] }),
    empty: "",
  };
  const routes = ["", "/orchestrations", "/workers", "/entities/@thing@all", "/orchestrations/all?step=1&tab=history"];
  await fillAllFields(hub, "all", "W".repeat(1000), payloads.line);
  for (const [name, input] of Object.entries(payloads)) {
    for (const end of ["completed", "failed"]) {
      await hub.instance(`${name}-${end}`, "PUT", "", { name: "W".repeat(1000), input, tags: { end } });
      await hub.untilStatus(`${name}-${end}`, end);
      await wholePage(`/hubs/huge/orchestrations/${name}-${end}?tab=events`);
    }
    routes.push(`/orchestrations/${name}-completed`);
    const { text } = await request(`/hubs/huge/payload?id=${name}-completed&field=output&download=1`);
    assert.ok(text === input, `the download of ${name} is exact`);
  }
  routes.push("/orchestrations/line-failed");
  for (const route of routes) assert.ok((await wholePage(`/hubs/huge${route}`)).length < 200_000, `${route} is small`);
  await openAll(routes.map((route) => `/hubs/huge${route}`));
});

/** Calls `visit` with each hostile value of each parameter. `routes` maps each route to the names of its parameters. */
async function withEachValue(routes, visit) {
  for (const [route, names] of Object.entries(routes)) {
    for (const name of names.split(" ")) {
      for (const value of valuesFor(name)) {
        const fields = new URLSearchParams({ [name]: value });
        await visit(`${route}${route.includes("?") ? "&" : "?"}${fields}`, route, fields);
      }
    }
  }
}

test("no parameter of a page harms the server", async () => {
  await fillAllFields(await hubWithWorker("query"), "a", "Flow", "1");
  await server.api("POST", "/hubs/query/entities/@a@b/signals/set", { input: "1" });
  await withEachValue({
    "": "range table more done",
    "/search": "q",
    "/orchestrations": "q page newest found",
    "/orchestrations?q=id:a*": "page newest",
    "/orchestrations?q=ended:-1h": "page",
    "/orchestrations?key=id&value=a": "key value",
    "/orchestrations/-?id=a&step=0": "id tab step of open",
    "/orchestrations/a?tab=history": "page",
    "/orchestrations/a?tab=events": "page",
    "/payload?id=a&field=input": "id field step",
    "/entities": "prefix page",
    "/entities?locked=1": "prefix page",
    "/entities/-": "id",
    "/schedules": "page after",
    "/workers": "page",
  }, (route) => request(`/hubs/query${route}`));
  const others = { "/": "taskhub", "/hubs": "page", "/cluster": "taskhub", "/login": "next", "/login/oidc": "next" };
  await withEachValue(others, (route) => request(route));
  const emulator = "/subscriptions/a/schedulers/b/taskhubs";
  const parents = ["/hubs", "/hubs/query", "/hubs/query/jobs", "/hubs/query/orchestrations", "/hubs/query/entities"];
  for (const parent of [...parents, "", "/", "/assets/a", emulator, `${emulator}/query/orchestrations`]) {
    for (const segment of [...TEXTS.map(encodeURIComponent), "%ff", "%", "@a@".padEnd(60_000, "a")]) {
      await request(`${parent}/${segment}`);
    }
  }
});

test("no value of a form harms the server", async () => {
  await (await server.hub("forms")).start("a", "Flow");
  const visit = (base) => async (filled, blank, form) => {
    await request(base + filled);
    const { location } = (await request(base + blank, { body: String(form) })).headers;
    if (location) await wholePage(location);
  };
  await withEachValue({
    "start?name=Flow": "name instance version at tags payload replace like schedule",
    "signal?operation=set": "entity",
    "signal?id=@a@b&operation=set": "operation at payload",
    "call?id=@a@b&operation=set": "operation",
    "raise?id=a&event=go": "id event payload",
    "purge-entity": "id",
    "delete-entity": "id",
    "pause-schedule": "id",
    "schedule-create?schedule=a&name=Flow&cron=@yearly": "schedule cron every zone first last jitter catch-up tags",
    "schedule-backfill?schedule=a": "from to",
    "create-job?do=raise&event=go": "do q selected as-of rate event",
    "stop-job": "job",
    "resend": "name",
    "limit-set?kind=activity&name=a&concurrent=1": "retry-for retry-except",
    "settings": "keep-failed",
    "delete-hub": "confirm",
  }, visit("/hubs/forms/"));
  await withEachValue({ "create-hub": "name", "drain": "node", "lead?node=1": "node partition" }, visit("/forms/"));
  for (const page of ["", "/orchestrations", "/entities", "/workers", "/jobs"]) await wholePage(`/hubs/forms${page}`);
});

test("no parameter and no body of the REST API harms the server", async () => {
  await (await server.hub("rest")).start("a", "Flow");
  const { paths } = JSON.parse((await request("/api/openapi.json")).text);
  const valid = { hub: "rest", id: "a", payload: "input" };
  for (const [path, methods] of Object.entries(paths)) {
    const fill = (values) => path.replace(/{(\w+)}/g, (_, name) => encodeURIComponent(values[name] ?? "9"));
    for (const [method, { parameters, requestBody }] of Object.entries(methods)) {
      for (const { name, in: place } of parameters.filter((it) => it.in !== "header")) {
        for (const value of valuesFor(name)) {
          const query = `?${name}=${encodeURIComponent(value)}`;
          await request(place === "path" ? fill({ ...valid, [name]: value }) : fill(valid) + query, { method });
        }
      }
      const bodies = ['{"tags":'.repeat(100_000), '{"input":"\\ud800"}', '{"failed":18446744073709551615}', "{"];
      for (const body of requestBody ? bodies : []) {
        assert.equal((await request(fill(valid), { method, body })).status, 400, `${method} ${path}`);
      }
    }
  }
});
