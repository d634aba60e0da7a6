// Acceptance criterion 5: roles, hidden payloads, forged requests, logins, limits and the audit log.

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import { after, before, test } from "node:test";
import { crawl, fillAllFields, startRetried } from "./crawler.mjs";
import { listen, send, startIssuer, startWithTokens } from "./credentials.mjs";
import { cleanUp, launchBrowser, Server, temporaryFolder, until, withPage } from "./support.mjs";

const SECRET = "marked-payload";
const ROLES = ["viewer", "reader", "worker", "contributor", "admin"];
const HUBS = ["shop", "rest", "forms", "audit"];

// Each list contains the users who have a permission. `operator` is admin@*, and `observer` is reader@*.
const OPERATE = ["operator"];
const OBSERVE = ["observer", ...OPERATE];
const ADMINISTER = ["admin", ...OPERATE];
const CONTRIBUTE = ["contributor", ...ADMINISTER];
const READ = ["reader", "observer", ...CONTRIBUTE];
const VIEW = ["viewer", ...READ];
const LOGGED_IN = ["roleless", "neighbour", "worker", ...VIEW];

const each = (users, names) => names.trim().split(/\s+/).map((name) => [name, users]);

/** `server` has tokens, `open` has no authentication, and `sso` has single sign-on behind the proxy `publicUrl`. */
let server, open, sso, issuer, publicUrl, browser, callId;

before(async () => {
  const proxy = await listen((request, response) => {
    const { url, method, headers } = request;
    if (!url.startsWith("/ops/durahub/")) return response.writeHead(404).end();
    const forward = (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers));
    const options = { method, headers: { ...headers, host: "backend" }, agent: false, maxHeaderSize: 1 << 20 };
    request.pipe(http.request(sso.url + url, options, forward).on("error", () => response.destroy()));
  });
  publicUrl = `http://portal.test:${proxy}/ops/durahub`;
  issuer = await startIssuer(`${publicUrl}/login/callback`);
  const grants = {
    ...Object.fromEntries(ROLES.map((role) => [role, HUBS.map((hub) => `${role}@${hub}`)])),
    roleless: [], neighbour: ["admin@shop2"], observer: ["reader@*"], leaver: ["admin@*"], waiter: ["admin@*"],
  };
  [server, open, sso, browser] = await Promise.all([
    startWithTokens(grants, "--audit-file=-", "--partitions=2", `--task-hubs=${HUBS},shop2`),
    Server.start("--http-public-url=https://durahub.example.org", "--http-frame-ancestors=https://portal.example.org"),
    Server.start(...issuer.args, `--http-public-url=${publicUrl}`, "--auth-grants=ann=admin@*"),
    launchBrowser(),
  ]);
  const hub = await server.hub("shop");
  await hub.python("hostile.py", server.tokens.worker);
  await fillAllFields(hub, "a", "Flow", SECRET);
  await fillAllFields(hub, "resumed", "Flow", SECRET);
  await hub.instance("resumed", "POST", "/resume", { reason: SECRET });
  await hub.start("done", "Flow", SECRET, { tags: { end: "completed" } });
  await hub.untilStatus("done", "completed");
  await startRetried(hub, "retried", "Flow", SECRET);
  ({ callId } = await hub.api("POST", "/entities/@thing@unlocked/calls/set", { input: JSON.stringify(SECRET) }));
});
after(cleanUp);

// --- Roles ---

/** Sends a request as each user, first as those who must be refused. All others must get one of `statuses`. */
async function checkRoles(allowed, statuses, route, options) {
  for (const user of new Set(["anonymous", ...LOGGED_IN.filter((it) => !allowed.includes(it)), ...allowed])) {
    const { status, text } = await server.page(user, route, options);
    const expected = allowed.includes(user) ? statuses : [user === "anonymous" ? 401 : 403];
    assert.ok(expected.includes(status), `${user} gets ${status} for ${route} ${JSON.stringify(options)}`);
    if (!VIEW.includes(user) && route !== "/api") assert.ok(!text.includes("Flow"), `${user} sees a name at ${route}`);
  }
}

async function operations() {
  const { paths } = JSON.parse((await send(`${server.url}/api/openapi.json`)).text);
  return Object.entries(paths).flatMap(([path, methods]) => Object.entries(methods).map(([method, { operationId }]) => {
    const entity = path.includes("answers") ? "@thing@unlocked" : "@thing@a";
    const usual = { id: path.includes("entities") ? entity : "a", payload: "input", node: 9, schedule: "yearly", kind: "activity", call: callId };
    const route = (values) => path.replace(/{(\w+)}/g, (_, key) => encodeURIComponent(values[key] ?? usual[key] ?? 1));
    return { name: operationId, method, route };
  }));
}

test("each page requires its role", async () => {
  const inHub = [
    ...each(VIEW, `?range=24h /search?q=a /orchestrations /orchestrations/a /orchestrations/a?tab=events /entities
      /entities/@thing@a /schedules /schedules/yearly /workers /limits /export?format=csv /jobs /jobs/1 /workers?taskhub=shop2`),
    ...each(READ, "/payload?id=a&field=input /payload?id=a&field=history /payload?id=@thing@a&field=state"),
    ["/orchestrations?q=message:a", READ],
    ["/export?q=message:a", READ],
    ["/orchestrations?q=custom:a", READ],
    ["/export?q=custom:a", READ],
    ...each(CONTRIBUTE, "/start?like=a /start?schedule=a"),
  ];
  for (const [route, users] of inHub) await checkRoles(users, [200, 302], `/hubs/shop${route}`);
  const others = each(LOGGED_IN, "/ /hubs /hubs?taskhub=shop /api /subscriptions/a/schedulers/b/taskhubs/shop");
  for (const [route, users] of [...others, ["/cluster", OBSERVE]]) await checkRoles(users, [200, 302], route);
  // A user without a role learns neither that a task hub exists nor that its data is unchanged.
  await checkRoles(OBSERVE, [404], "/hubs/missing");
  const [, version] = (await server.page("admin", "/hubs/shop/orchestrations/done")).text.match(/data-version="(\w+)"/);
  await checkRoles(VIEW, [204], "/hubs/shop/orchestrations/done", { headers: { "durahub-version": version } });
  for (const route of ["/hubs", "/api/v1/hubs"]) {
    assert.deepEqual(new Set((await server.page("neighbour", route)).text.match(/shop\w*/g)), new Set(["shop2"]));
  }
});

test("each form requires its role", async () => {
  await (await server.hub("forms")).start("a", "Flow");
  const query = "job=1&do=purge&node=9&partition=1&schedule=a&cron=@yearly";
  const form = { name: "forms", confirm: "forms", event: "go", entity: "@a@b", operation: "go", failed: "1d" };
  const forms = [
    ...each(CONTRIBUTE, `start raise suspend resume cancel terminate repair rewind reset step restart purge signal call purge-entity delete-entity pause-schedule
      resume-schedule delete-schedule create-job pause-job resume-job stop-job schedule-create schedule-update
      schedule-pause schedule-resume schedule-trigger schedule-delete schedule-backfill resend waive`),
    ...each(OPERATE, "drain undrain lead"),
    ...each(ADMINISTER, "settings retention handler limit-set limit-pause limit-resume limit-lift delete-hub"),
  ];
  for (const [name, users] of forms) {
    const route = `/hubs/forms/${name}?id=${["call", "purge-entity", "delete-entity"].includes(name) ? "@a@b" : "a"}&${query}${{ reset: "&to=0", step: "&do=fire", handler: "&on-cancel=undo&undoes=no", "limit-set": "&concurrent=1" }[name] ?? ""}`;
    await checkRoles(users, [200, 404], route);
    // The form `start` has made `forms` the name of an orchestration, so a limit for such an activity would ask first.
    await checkRoles(users, [302, 404, 409], route, { form: name.startsWith("limit") ? { name: "charge" } : form });
  }
  // The task hub in the query only chooses the navigation bar, and gives no permission.
  await checkRoles(OPERATE, [404], "/forms/start?taskhub=shop", { form });
  await checkRoles(ADMINISTER, [302], "/forms/create-hub", { form });
  await checkRoles(OPERATE, [302], "/hubs/forms/create-hub", { form: { name: "new" } });
});

test("each operation of the REST API requires its role", async () => {
  await (await server.hub("rest")).start("a", "Flow");
  const expected = new Map([
    ...each(LOGGED_IN, "get_caller list_hubs"),
    ...each(VIEW, `get_hub list_workers list_unclaimed_names list_refused_names get_failures get_health get_series
      list_orchestrations get_orchestration list_waiting_reasons list_steps get_step list_children list_entities
      get_entity get_entity_answer list_locks list_schedules list_server_schedules get_server_schedule list_jobs get_job
      plan_repair preview_repair list_executions count_orchestrations export_orchestrations list_limits get_work explain_retention
      list_rules preview_settings`),
    ...each(READ, "list_history_events get_payload get_held_turn export_file"),
    ...each(CONTRIBUTE, `start_orchestration start_orchestration_with_id raise_event suspend_orchestration
      resume_orchestration cancel_orchestration terminate_orchestration rewind_orchestration restart_orchestration purge_orchestration
      signal_entity call_entity purge_entity pause_schedule resume_schedule delete_schedule
      put_server_schedule pause_server_schedule resume_server_schedule trigger_server_schedule
      delete_server_schedule backfill_server_schedule create_job pause_job resume_job stop_job
      repair_orchestration reset_orchestration control_step resend_activities waive_handler`),
    ...each(ADMINISTER, `set_retention set_settings put_limit pause_limit resume_limit delete_limit apply_file change_rule
      delete_hub create_hub`),
    ...each(OBSERVE, "get_cluster"),
    ...each(OPERATE, "drain_node undrain_node transfer_leader advance_time"),
  ]);
  const [all, job] = [await operations(), { action: "purge", q: "id:*" }];
  assert.deepEqual(all.map((it) => it.name).sort(), [...expected.keys()].sort());
  const bodies = {
    create_job: job,
    put_limit: { concurrent: 1 },
    change_rule: { concurrent: "1" },
    advance_time: { milliseconds: 1 },
    transfer_leader: { node: 9 },
    reset_orchestration: { to: "0" },
    control_step: { action: "fire" },
    put_server_schedule: { cron: ["@yearly"], orchestration: "Flow" },
    backfill_server_schedule: { from: "2020-01-01T00:00:00Z" },
  };
  for (const [name, users] of expected) {
    const { method, route } = all.find((it) => it.name === name);
    const body = name.startsWith("start") ? { name: "Flow" } : bodies[name];
    const [hub, statuses] = method === "get" || name === "preview_settings" ? ["shop", [200]] : ["rest", [200, 201, 202, 204, 404, 409]];
    const headers = name === "call_entity" ? { prefer: "wait=0" } : {};
    const query = name === "change_rule" ? "?kind=activity&name=a" : "";
    const text = name === "apply_file" ? "[activities.a]\nconcurrent = 1" : JSON.stringify(body);
    await checkRoles(users, statuses, route({ hub }) + query, { method, headers, body: text });
  }
  await checkRoles(VIEW, [200], "/api/v1/hubs/shop/jobs", { body: JSON.stringify({ ...job, dryRun: true }) });
});

test("no answer to a viewer contains a payload", async () => {
  const marked = [];
  // The admin asks first, so that a cache with payloads would show.
  const compare = async (route, options) => {
    const { text } = await server.page("admin", route, options);
    if (text.includes(SECRET)) marked.push(route);
    assert.ok(!JSON.stringify(await server.page("viewer", route, options)).includes(SECRET), route);
    return text;
  };
  await crawl("/hubs/shop", compare);
  const steps = Array.from({ length: 15 }, (_, step) => ({ step }));
  const targets = [{ id: "a/.." }, { id: "resumed" }, { id: "done" }, { id: "retried", step: 1 }, ...steps];
  for (const { route } of (await operations()).filter((it) => it.method === "get")) {
    for (const it of new Set(targets.map((target) => route({ hub: "shop", ...target })))) await compare(it);
  }
  await compare("/api/v1/hubs/shop/jobs", { body: JSON.stringify({ action: "purge", q: "id:*", dryRun: true }) });
  const parts = "?q= =history =events step= =error like= entities/ /a/waiting /resumed/waiting /retried/waiting /steps/ /answers/ /schedules";
  for (const part of [...parts.split(" "), "/schedules/yearly", "/server-schedules/yearly", "/health/", "v1/hubs/shop/health"]) {
    assert.ok(marked.some((it) => it.includes(part)), `${part} has a payload`);
  }
  assert.match((await server.page("viewer", "/hubs/shop/orchestrations/a")).text, /Hidden\. Requires role reader\./);
});

test("pages offer only the links and actions that the user may use", async () => {
  for (const user of ["viewer", "contributor"]) {
    await crawl("/hubs/shop", async (route) => {
      if (/step=(?!0)/.test(route)) return "";
      const { status, text } = await server.page(user, route);
      assert.equal(status, 200, `${user} opens ${route}`);
      assert.ok(!text.includes('href="/cluster'), route);
      if (user === "viewer") assert.ok(!/name="do"|method="post" action="\/hubs/.test(text), route);
      return text;
    });
  }
});

// --- Other web sites ---

test("a form on another site changes nothing, with and without authentication", async () => {
  const port = await listen((request, response) => response.setHeader("content-type", "text/html").end(
    `<form method=post action="${decodeURIComponent(request.url.slice(1))}"><button name=name value=Flow>Win`));
  for (const target of [server, open]) {
    const hub = await target.hub("forged");
    await withPage(browser, { failedLoads: true }, async (page) => {
      // Another port of the same host gets the cookie. Over plain HTTP, only loopback names get `Sec-Fetch-Site`.
      for (const host of target === server ? ["127.0.0.1", "shop.test"] : ["127.0.0.1"]) {
        const url = target.url.replace("127.0.0.1", host);
        await page.context().addCookies([{ name: "durahub", value: server.token, url }]);
        await page.goto(`http://${host}:${port}/${encodeURIComponent(`${url}/hubs/forged/start`)}`);
        await page.click("button");
        await page.waitForSelector("text=the request comes from another web site");
      }
    });
    const post = (route, headers) =>
      send(target.url + route, { body: '{"name":"Flow"}', headers: { cookie: `durahub=${server.token}`, ...headers } });
    const start = "/api/v1/hubs/forged/orchestrations";
    const forged = [
      ...["cross-site", "same-site", "none"].map((site) => ({ "sec-fetch-site": site, origin: target.url })),
      ...["null", "", "http://127.0.0.1", `${target.url}.evil.com`].map((origin) => ({ origin })),
    ];
    for (const route of [start, "/hubs/forged/start?name=Flow", "/login", "/logout"]) {
      for (const headers of forged) assert.equal((await post(route, headers)).status, 403, JSON.stringify(headers));
    }
    await send(`${hub.url}/start?name=Flow`, { headers: { cookie: `durahub=${server.token}` } });
    assert.deepEqual((await hub.api("GET", "/orchestrations")).items, []);
    assert.equal((await post(start, { origin: target.url })).status, 201);
  }
});

test("a server without authentication refuses the host names that a stranger can own", async () => {
  const hosts = [
    ...each(403, "evil.com evil.com:8082 localhost.evil.com 127.0.0.1.evil.com evil. durahub.example.org.evil.com"),
    ...each(200, "localhost:8082 a.localhost durahub 10.0.0.1 [::1]:8082 DURAHUB.example.org"),
  ];
  for (const [host, status] of hosts) {
    for (const route of ["/hubs", "/api/v1/hubs"]) {
      assert.equal((await send(open.url + route, { headers: { host } })).status, status, host);
    }
  }
  assert.equal((await send(`${open.url}/livez`, { headers: { host: "pod.cluster.local" } })).status, 200);
});

test("every kind of answer has the security headers", async () => {
  const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    + "form-action 'self'; base-uri 'none'; frame-ancestors";
  const names = ["content-security-policy", "x-content-type-options", "referrer-policy", "cache-control"];
  const routes = "/ /login /logout /no /hubs/shop /hubs/shop/payload?id=a&field=history /api/v1/me /assets/0/icon.svg";
  for (const route of routes.split(" ")) {
    for (const user of ["anonymous", "roleless", "admin"]) {
      const { headers } = await server.page(user, route, { headers: { origin: "http://evil.com" } });
      assert.deepEqual(names.map((name) => headers[name]), [`${policy} 'none'`, "nosniff", "same-origin", "no-store"]);
      assert.equal(headers["access-control-allow-origin"], undefined);
    }
  }
  assert.equal((await send(open.url)).headers[names[0]], `${policy} https://portal.example.org`);
});

// --- Logins ---

async function logIn(page, token) {
  await page.fill("[name=token]", token);
  await page.click("button:text('Log in')");
}

test("a token opens the requested page, and the logout deletes the cookie", async () => {
  await withPage(browser, { failedLoads: true, javaScriptEnabled: false }, async (page) => {
    const url = `${server.url}/hubs/shop/orchestrations/-?id=a%2F..`;
    await page.goto(url);
    await logIn(page, "wrong-token");
    await page.waitForSelector("text=The login has failed");
    assert.ok(!(await page.content()).includes("wrong-token"));
    await logIn(page, server.tokens.reader);
    await page.waitForURL(url);
    const cookies = (await page.context().cookies()).map((it) => [it.name, it.httpOnly, it.secure, it.sameSite]);
    assert.deepEqual(cookies, [["durahub", true, false, "Lax"]]);
    await page.click("summary:text('reader')");
    await page.click("text=Log out");
    await page.waitForSelector("[name=token]");
    assert.deepEqual(await page.context().cookies(), []);
  });
});

test("a login over HTTPS has a cookie that other hosts cannot replace or extend", async () => {
  const { reader, admin } = server.tokens;
  const headers = { origin: server.url.replace("http", "https") };
  const [cookie] = (await send(`${server.url}/login`, { form: { token: reader }, headers })).headers["set-cookie"];
  assert.equal(cookie, `__Host-durahub=${reader}; HttpOnly; SameSite=Lax; Secure; Path=/`);
  const user = async (headers) => JSON.parse((await send(`${server.url}/api/v1/me`, { headers })).text).name;
  assert.equal(await user({ cookie: `durahub=${admin}; durahub-2=x; other=é; __Host-durahub=${reader}` }), "reader");
  assert.equal(await user({ cookie, authorization: `Bearer ${admin}` }), "admin");
  assert.equal(await user({ cookie, authorization: "Bearer wrong" }), undefined);
  const logout = await send(`${server.url}/logout`, { form: {}, headers });
  assert.match(logout.headers["set-cookie"].join("\n"), /^__Host-durahub=;.*Secure.*Max-Age=0/m);
});

test("an HTTPS site ignores a cookie that another host may have set", async () => {
  const auth = server.process.child.spawnargs.filter((arg) => arg.startsWith("--auth-"));
  const { url } = await Server.start(...auth, "--http-public-url=https://hub.test");
  for (const [name, status] of [["durahub", 401], ["__Host-durahub", 200]]) {
    const headers = { host: "hub.test", cookie: `${name}=${server.tokens.reader}` };
    assert.equal((await send(`${url}/api/v1/me`, { headers })).status, status);
  }
});

test("a login never leads to another site", async () => {
  for (const next of ["//evil.com", "/\\evil.com", "/\t/evil.com", "https://evil.com", "javascript:a()", "/\r\na: b"]) {
    assert.equal((await send(`${server.url}/login`, { form: { token: server.token, next } })).headers.location, "/");
    assert.equal((await send(`${open.url}/login?next=${encodeURIComponent(next)}`)).headers.location, "/");
  }
});

test("an open page reports a revoked token, and its form keeps the input until the next login", async () => {
  const hub = await server.hub("revoked");
  await withPage(browser, { failedLoads: true }, async (page) => {
    await page.goto(hub.url);
    await logIn(page, server.tokens.leaver);
    await page.click("text=Start…");
    await page.fill("[name=name]", "Flow");
    await page.fill("[name=instance]", "typed");
    server.revoke("leaver");
    await page.waitForSelector("#connection:has-text('Your login has expired')");
    await page.click("#action .primary");
    const [tab] = await Promise.all([page.context().waitForEvent("page"), page.click("#action >> text=Log in again")]);
    assert.deepEqual((await hub.api("GET", "/orchestrations")).items, []);
    await logIn(tab, server.token);
    await tab.waitForURL("**/hubs");
    await tab.close();
    await page.click("#action .primary");
    await page.waitForURL(`${hub.url}/orchestrations/typed`);
  });
});

test("a waiting request ends when its token is revoked", async () => {
  const hub = await server.hub("revoked");
  const options = { body: "{}", headers: { prefer: "wait=25" } };
  const waiting = server.page("waiter", "/api/v1/hubs/revoked/entities/@a@b/calls/add", options);
  await until("the call is queued", async () => (await hub.api("GET", "/entities")).items.length === 1);
  server.revoke("waiter");
  assert.equal((await waiting).status, 401);
});

test("a cookie with an expired token opens the login form with the reason", async () => {
  const headers = { cookie: `durahub=${issuer.sign({ exp: 1_000_000_000 })}` };
  const [page, form] = await Promise.all([{}, { form: { name: "Flow" } }].map((options) =>
    send(`${sso.url}/hubs/default/start`, { headers, ...options })));
  assert.deepEqual([page.status, form.status], [401, 401]);
  assert.match(page.text, /Your login has expired/);
  assert.match(form.text, /nothing has changed/);
});

test("a long token needs several cookies that end with it, and a short token replaces all of them", async () => {
  await withPage(browser, {}, async (page) => {
    for (const [length, parts] of [[11_500, 5], [0, 1]]) {
      const exp = Math.floor(Date.now() / 1000) + 86_400;
      await page.goto(`${publicUrl}/login`);
      await logIn(page, issuer.sign({ groups: "g".repeat(length), exp }));
      await page.waitForSelector("summary:text('ann')");
      const endWithToken = (await page.context().cookies()).map((cookie) => Math.abs(cookie.expires - exp) < 600);
      assert.deepEqual(endWithToken, Array(parts).fill(true));
    }
  });
});

test("single sign-on, forms and the logout work behind a proxy with a path", async () => {
  await withPage(browser, { failedLoads: true }, async (page) => {
    await page.goto(`${publicUrl}/hubs/default/orchestrations?q=name:Flow`);
    await page.click("text=single sign-on");
    await page.waitForSelector("summary:text('ann')");
    await page.waitForURL(`${publicUrl}/hubs/default/orchestrations?q=name:Flow`);
    await page.click("text=Start…");
    await page.fill("dialog [name=name]", "Flow");
    await page.click("#action .primary");
    await page.waitForURL(`${publicUrl}/hubs/default/orchestrations/*`);
    await page.click("summary:text('ann')");
    await page.click("text=Log out");
    await page.waitForURL(`${publicUrl}/login`);
    assert.deepEqual(await page.context().cookies(), []);
  });
});

test("all links contain the path of the proxy, whether the proxy keeps or removes this path", async () => {
  const headers = { authorization: `Bearer ${issuer.sign()}` };
  for (const base of [sso.url, `${sso.url}/ops/durahub`]) {
    for (const root of [base, `${base}/`]) {
      assert.equal((await send(root, { headers })).headers.location, "/ops/durahub/hubs/default");
    }
    const list = await send(`${base}/api/v1/hubs/default/orchestrations?limit=1`, { headers });
    assert.equal(list.status, 200, list.text);
    await crawl("/ops/durahub/hubs", async (route) => {
      const { status, text } = await send(route.replace("/ops/durahub", base), { headers });
      assert.equal(status, 200, route);
      assert.equal(text.match(/ (href|src|action|data-refresh|data-share)="(?!#|\/ops\/durahub\/)[^"]*/g), null, route);
      return text;
    });
  }
});

test("single sign-on refuses a wrong state, nonce, code, token and client secret", async (t) => {
  const begin = async (claims = {}) => {
    const { headers } = await send(`${sso.url}/login/oidc?next=//evil.com`);
    const { location } = (await send(`${headers.location}&claims=${JSON.stringify(claims)}`)).headers;
    return { cookie: headers["set-cookie"][0].split(";")[0], ...Object.fromEntries(new URL(location).searchParams) };
  };
  const finish = ({ cookie, ...query }) =>
    send(`${sso.url}/login/callback?${new URLSearchParams(query)}`, { headers: { cookie } });
  const refuses = async (login, reason) => {
    const { status, headers, text } = await finish(login);
    assert.equal(status, 401);
    assert.match(text, reason);
    assert.doesNotMatch(String(headers["set-cookie"]), /durahub=/);
  };
  const [own, other] = [await begin(), await begin()];
  await refuses({ ...own, cookie: "" }, /has not begun a login/);
  await refuses({ ...own, state: other.state }, /has not begun this login/);
  await refuses({ ...own, code: other.code }, /has not accepted the code/);
  await refuses({ ...own, error: "<denied>", error_description: "ask IT" }, /has answered &lt;denied&gt;: ask IT/);
  for (const nonce of ["other", null]) await refuses(await begin({ nonce }), /belongs to another login/);
  for (const claims of [{ aud: "other" }, { iss: "other" }, { exp: 1 }]) await refuses(await begin(claims), /failed/);
  assert.equal((await finish(own)).headers.location, "/ops/durahub/");
  await refuses(own, /has not accepted the code/);
  const secret = fs.readFileSync(issuer.secretFile);
  t.after(() => fs.writeFileSync(issuer.secretFile, secret));
  fs.writeFileSync(issuer.secretFile, "wrong");
  await refuses(await begin(), /has not accepted the code: .*400.*: invalid_grant/);
});

/** Starts a server with its own issuer, whose ID tokens have the claims that `claims` returns. */
async function startWithIssuer(claims, ...args) {
  let node;
  const port = await listen((request, response) => request.pipe(http.request(node.url + request.url,
    { method: request.method, headers: request.headers, agent: false },
    (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers))).on("error", () => response.destroy())));
  const url = `http://portal.test:${port}`;
  const { args: ofIssuer } = await startIssuer(`${url}/login/callback`, claims);
  node = await Server.start(...ofIssuer, `--http-public-url=${url}`, "--auth-jwt-clock-skew=0s", ...args);
  return url;
}

test("an open page renews a single sign-on whose ID token has expired", async () => {
  let logins = 0;
  const claims = () => (++logins === 1 ? { exp: Math.floor(Date.now() / 1000) + 5 } : { sub: "renewed" });
  const url = await startWithIssuer(claims, "--auth-grants=ann=admin@*,renewed=admin@*");
  await withPage(browser, { failedLoads: true }, async (page) => {
    await page.goto(`${url}/hubs/default/jobs`);
    await page.click("text=single sign-on");
    await page.waitForSelector("summary:text('renewed')");
    assert.deepEqual([page.url(), logins], [`${url}/hubs/default/jobs`, 2]);
  });
});

test("with a session key, a login has a small cookie, outlasts its ID token, and ends with its grant or key", async () => {
  const [key, grants] = ["key", "grants"].map((name) => `${temporaryFolder()}/${name}`);
  fs.writeFileSync(key, "1".repeat(32));
  fs.writeFileSync(grants, 'grants = ["claim.groups:group-199=viewer@*"]');
  const groups = Array.from({ length: 200 }, (_, number) => `group-${number}`);
  const claims = () => ({ groups: [...groups, "g".repeat(5000)], exp: Math.floor(Date.now() / 1000) + 300 });
  const url = await startWithIssuer(claims, `--auth-oidc-session-key-file=${key}`, `--auth-grants-file=${grants}`);
  await withPage(browser, { failedLoads: true }, async (page) => {
    await page.goto(`${url}/hubs/default/jobs`);
    await page.click("text=single sign-on");
    await page.waitForSelector("h1:text('Jobs')");
    const cookies = await page.context().cookies();
    assert.ok(cookies.map((it) => it.value).join("").length < 400);
    assert.equal(Math.round((cookies.find((it) => it.name === "durahub").expires - Date.now() / 1000) / 3600), 8);
    const becomes = (status) => until(`the page has the status ${status}`, async () => (await page.reload()).status() === status);
    fs.writeFileSync(grants, "");
    await becomes(403);
    fs.writeFileSync(key, "2".repeat(32));
    await becomes(401);
  });
});

// --- Operation ---

test("the audit log has each change and each denial, but no payload and no token", async () => {
  await server.page("contributor", "/hubs/audit/start", { form: { name: "Flow", instance: "a", payload: SECRET, raw: "yes" } });
  await server.page("reader", "/hubs/audit/orchestrations/a");
  await server.page("reader", "/hubs/audit/terminate?id=a", { form: {} });
  await server.page("worker", "/hubs/audit");
  await server.page("admin", "/api/v1/hubs/audit/orchestrations/a/suspend", { body: `{"reason":"${SECRET}"}` });
  const [body, headers] = [JSON.stringify({ input: SECRET }), { prefer: "wait=0" }];
  await server.page("admin", "/api/v1/hubs/audit/entities/@a@b/calls/add", { body, headers });
  await server.page("admin", "/api/v1/hubs/audit/orchestrations/b/events/go", { body: '{"start":{"name":"Flow"}}' });
  await server.page("admin", "/hubs/audit/create-job?do=purge&q=status:failed", { form: {} });
  const lines = () => server.process.lines.filter((it) => it.includes('"decision"')).map((it) => JSON.parse(it))
    .filter((it) => it.hub === "audit").map((it) => [it.who, it.what, it.decision, it.instance].join(" ").trim());
  await until("the last line is written", () => lines().at(-1)?.includes("CreateJob"));
  assert.deepEqual(lines(), [
    "contributor StartInstance allowed a",
    "reader TerminateInstance denied",
    "worker ViewTaskHub denied",
    "admin SuspendInstance allowed a",
    "admin CallEntity allowed @a@b, add",
    "admin SendEvent allowed b",
    "admin CreateJob allowed purge status:failed",
  ]);
  await until("a failed login is audited", async () => {
    await send(`${server.url}/login`, { form: { token: SECRET } });
    return server.process.lines.some((line) => line.includes('"what":"Login"') && line.includes('"denied"'));
  });
  const secrets = [SECRET, ...Object.values(server.tokens)];
  assert.deepEqual(server.process.lines.filter((line) => secrets.some((secret) => line.includes(secret))), []);
});

test("a rejected worker appears only among the workers of its task hub", async () => {
  await (await server.hub("rejected")).python("shop.py", `--token=${server.tokens.observer}`);
  const workers = async (hub) => (await server.page("operator", `/hubs/${hub}/workers`)).text;
  await until("the reason appears", async () => /Rejected workers.*role worker in/.test(await workers("rejected")));
  assert.doesNotMatch(await workers("shop2"), /Rejected workers/);
});

test("pages, forms and the REST API share the rate limit of a task hub", async () => {
  const { url } = await Server.start("--hub-calls-per-second=1");
  const limited = (route, options) => until(`${route} is limited`, async () =>
    (await Promise.all([1, 2, 3].map(() => send(url + route, options)))).find((answer) => answer.status === 429));
  assert.ok((await limited("/api/v1/hubs/default")).headers["retry-after"] >= 1);
  assert.match((await limited("/hubs/default")).text, /A limit is reached/);
  await limited("/hubs/default/start", { form: { name: "Flow" } });
  await until("the limit ends", async () => (await send(`${url}/hubs/default`)).status === 200);
});

test("a body above the limit is refused before its end", async () => {
  const size = (8 << 20) + 1;
  for (const route of ["/hubs/default/start", "/api/v1/hubs/default/orchestrations"]) {
    for (const [headers, bytes] of [[{ "content-length": size }, 1], [{}, size]]) {
      const request = http.request(open.url + route, { method: "POST", headers, agent: false }).on("error", () => {});
      request.write(Buffer.alloc(bytes));
      assert.equal((await once(request, "response"))[0].statusCode, 413, route);
      request.destroy();
    }
  }
});

test("without http.dashboard, the port offers only probes and metrics", async () => {
  const { url } = await Server.start("--http-dashboard=false");
  const routes = [...each(404, "/ /hubs /login /api/v1/hubs /api/openapi.json"), ...each(200, "/livez /metrics")];
  for (const [route, status] of routes) assert.equal((await send(url + route)).status, status, route);
});

test("the tag of a viewer depends on no payload, and a viewer gets no values", async () => {
  const read = (user, route, tag = "") => server.request("GET", `/hubs/shop${route}?values=true`, undefined, {
    authorization: `Bearer ${server.tokens[user]}`, "if-none-match": tag,
  });
  for (const route of ["/orchestrations/a", "/entities/@thing@unlocked"]) {
    const [reader, viewer] = [await read("reader", route), await read("viewer", route)];
    assert.match(JSON.stringify(reader.body), /"(customStatus|state)Value"/);
    assert.doesNotMatch(JSON.stringify(viewer.body), /Value"/);
    assert.equal((await read("viewer", route, viewer.headers.get("etag"))).status, 304);
    // A viewer who has guessed the payload can compute this tag.
    assert.equal((await read("viewer", route, reader.headers.get("etag"))).status, 200);
  }
});
