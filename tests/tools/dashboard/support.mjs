// Starts real servers, workers and browsers for the tests of the dashboard and the REST API.
//
// `tests/tools/dashboard/mod.rs` sets two variables: TEST_DURAHUB is the program, and TEST_TOOLS is the folder `target/sdk`.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { createRequire } from "node:module";
import os from "node:os";
import path from "node:path";
import readline from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

export const { TEST_DURAHUB: DURAHUB, TEST_TOOLS: TOOLS } = process.env;
export const SOURCES = path.dirname(fileURLToPath(import.meta.url));
export const require = createRequire(path.join(TOOLS, "browser/"));

/** Time limit of every wait, in milliseconds. It only ends a test that would otherwise hang. */
export const WAIT_LIMIT = 60_000;

const cleanups = [];

/** Ends all processes and deletes all folders. Each test file calls this function in `after`. */
export async function cleanUp() {
  while (cleanups.length > 0) await cleanups.pop()();
}

export function temporaryFolder() {
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), "durahub-dashboard-"));
  cleanups.push(() => fs.rmSync(folder, { recursive: true, force: true }));
  return folder;
}

/** Calls `check` until its result is truthy, and returns this result. */
export async function until(description, check) {
  for (const end = Date.now() + WAIT_LIMIT; Date.now() < end; await sleep(50)) {
    const result = await check();
    if (result) return result;
  }
  assert.fail(`this did not happen in time: ${description}`);
}

/** Starts a process, and collects the lines of its output in `lines`. */
export function startProcess(program, args, options) {
  const child = spawn(program, args, options);
  const ended = once(child, "exit");
  const lines = [];
  for (const input of [child.stdout, child.stderr]) readline.createInterface({ input })
    .on("line", (it) => lines.push(it));
  const kill = async (signal = "SIGKILL") => (child.kill(signal), void (await ended));
  const lineWith = (text) => until(`${program} prints ${text}`, () => {
    assert.equal(child.exitCode ?? child.signalCode, null, `${program} has ended:\n${lines.join("\n")}`);
    return lines.find((line) => line.includes(text));
  });
  cleanups.push(kill);
  return { child, lines, kill, lineWith };
}

export class Server {
  /** Starts a server on free ports. `args` can choose other addresses. Without `--data-dir`, the data is in memory. */
  static async start(...args) {
    const server = new Server(args);
    await server.ready();
    return server;
  }

  /** Starts the process without waiting for it. Each argument must have the form `--name=value`. */
  constructor(args) {
    const has = (flag) => args.some((arg) => arg.startsWith(flag));
    const addresses = ["--grpc-addr", "--http-addr", "--peer-addr"].filter((flag) => !has(flag));
    const defaults = [...addresses.map((flag) => `${flag}=127.0.0.1:0`), ...(has("--data-dir") ? [] : ["--ephemeral"])];
    this.process = startProcess(DURAHUB, [...defaults, ...args]);
  }

  async ready() {
    const line = JSON.parse(await this.process.lineWith('"listening"'));
    const { grpc, http } = line.fields ?? line;
    Object.assign(this, { grpc, url: `http://${http}` });
  }

  /** Sends a request to `/api/v1`, with `this.token` if it is set. Returns status, headers and parsed body. */
  async request(method, route, body, headers = {}) {
    const authorization = this.token ? { authorization: `Bearer ${this.token}` } : {};
    const options = { method, body: body && JSON.stringify(body), headers: { ...authorization, ...headers } };
    const response = await fetch(`${this.url}/api/v1${route}`, options);
    const isJson = response.headers.get("content-type")?.includes("json");
    return { status: response.status, headers: response.headers, body: await response[isJson ? "json" : "text"]() };
  }

  /** Like `request`, but the request must succeed. Returns the body. */
  async api(method, route, body) {
    const answer = await this.request(method, route, body);
    assert.ok(answer.status < 300, `${method} ${route}: ${answer.status} ${JSON.stringify(answer.body)}`);
    return answer.body;
  }

  /** Creates a task hub, unless it exists. */
  async hub(name = "default") {
    await this.api("PUT", `/hubs/${name}`);
    return new Hub(this, name);
  }
}

export class Hub {
  constructor(server, name) {
    Object.assign(this, { server, name, url: `${server.url}/hubs/${name}` });
  }

  api(method, route, body) {
    return this.server.api(method, `/hubs/${this.name}${route}`, body);
  }

  /** Sends a request about one orchestration. `route` is empty, or a path such as `/steps`. */
  instance(id, method = "GET", route = "", body = undefined) {
    return this.api(method, `/orchestrations/-${route}?id=${encodeURIComponent(id)}`, body);
  }

  start(id, name, input, more = {}) {
    return this.instance(id, "PUT", "", { name, input: JSON.stringify(input), ...more });
  }

  untilStatus(id, status) {
    return until(`${id} is ${status}`, async () => {
      const { body } =
        await this.server.request("GET", `/hubs/${this.name}/orchestrations/-?id=${encodeURIComponent(id)}`);
      return body.status === status && body;
    });
  }

  /** Ends the pauses of a retried activity until one lasts for minutes. Returns its `serverRetries`. */
  untilLongPause(id, name) {
    return until(`${name} of ${id} is in a long pause`, async () => {
      const retries = (await this.instance(id, "GET", "/steps")).items.find((it) => it.name === name)?.serverRetries;
      if (!retries?.nextAttemptAt) return false;
      if (retries.failures >= 9) return retries;
      await this.api("POST", `/activities/${encodeURIComponent(name)}/resend`);
    });
  }

  /** Starts a Python program of this folder that prints "ready". */
  async python(file, ...flags) {
    const args = ["-B", path.join(SOURCES, file), this.server.grpc, this.name, ...flags];
    const program = startProcess(path.join(TOOLS, "python/bin/python"), args);
    await program.lineWith("ready");
    return program;
  }

  /** Starts `shop.py`, and waits until the server lists the new worker. */
  async worker(...flags) {
    const began = new Date();
    const program =
      await this.python("shop.py", ...flags, ...(this.server.token ? [`--token=${this.server.token}`] : []));
    const isNew = (worker) => new Date(worker.connectedAt) >= began;
    await until("the worker connects", async () => (await this.api("GET", "/workers")).items.some(isNew));
    return program;
  }
}

/** Starts the Chromium that the variable CHROMIUM names, or one on PATH. The headless shell needs the least CPU time. */
export async function launchBrowser(...args) {
  const names = ["chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"];
  const candidates = names.flatMap((name) => process.env.PATH.split(path.delimiter).map((dir) => path.join(dir, name)));
  const executablePath = process.env.CHROMIUM ?? candidates.find(fs.existsSync);
  assert.ok(executablePath, "install Chromium (Debian: apt-get install chromium), or set CHROMIUM to its path");
  // The browser must not contact its maker.
  const offline = ["--disable-gpu", "--disable-quic",
    "--host-resolver-rules=MAP *.test 127.0.0.1, MAP *.com ~NOTFOUND"];
  const browser = await require("playwright-core").chromium.launch({ executablePath, args: [...offline, ...args] });
  cleanups.push(() => browser.close());
  return browser;
}

/**
 * Runs `body` with a page in a new browser profile. Fails on a script error, a console error (which includes each
 * violation of the content policy), an `alert`, or a request to another host. `options.failedLoads` allows the console
 * errors for failed requests. All other options go to Playwright.
 */
export async function withPage(browser, { failedLoads = false, ...options }, body) {
  const context = await browser.newContext({ viewport: { width: 1440, height: 900 }, ...options });
  context.setDefaultTimeout(WAIT_LIMIT);
  const problems = [];
  context.on("weberror", (error) => problems.push(String(error.error())));
  context.on("dialog", (dialog) => (problems.push(`alert: ${dialog.message()}`), dialog.dismiss()));
  context.on("console", (message) => {
    const isExpected = failedLoads && message.text().startsWith("Failed to load resource");
    if (message.type() === "error" && !isExpected) problems.push(`${message.text()} at ${message.location().url}`);
  });
  context.on("request", (request) => {
    if (!/^(127\.[\d.]+|localhost|.*\.test)$/.test(new URL(request.url()).hostname)) problems.push(request.url());
  });
  try {
    await body(await context.newPage());
    assert.deepEqual(problems, []);
  } finally {
    await context.close();
  }
}
