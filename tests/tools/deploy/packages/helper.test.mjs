// The npm package as a user has it. check.py runs these tests beside the installed package.

import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { connect } from "node:net";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { URL } from "node:url";

import { EntityInstanceId, OrchestrationStatus, TaskEntity } from "@microsoft/durabletask-js";
import { Server } from "durahub";
import { expect, onTestFinished, test, vi } from "vitest";

vi.setConfig({ testTimeout: 60_000 });

const HOUR = 3_600_000;
const COMMAND = resolve("node_modules/.bin/durahub");
const IS_WINDOWS = process.platform === "win32";

const double = (ctx, number) => 2 * number;

class Counter extends TaskEntity {
  initializeState() {
    return 0;
  }
  add(amount) {
    return (this.state += amount);
  }
}

async function* countTomorrow(ctx, number) {
  yield ctx.createTimer(24 * 3600);
  return yield ctx.entities.callEntity(new EntityInstanceId("counter", "one"), "add", yield ctx.callActivity(double, number));
}

async function started(options) {
  const server = new Server(options);
  onTestFinished(() => server.stop());
  await server.start();
  return server;
}

function isListening(endpoint) {
  const probe = connect(Number(new URL(endpoint).port), "127.0.0.1");
  return once(probe, "connect").then(() => true, () => false).finally(() => probe.destroy());
}

/** Starts a process, and waits for the line with the address of its server. */
async function spawnWithServer(program, ...args) {
  const child = spawn(program, args, { stdio: ["pipe", "pipe", "ignore"] });
  onTestFinished(() => child.kill());
  for await (const line of createInterface({ input: child.stdout })) {
    const endpoint = /Endpoint=([^;]+)/.exec(line)?.[1];
    if (endpoint) return { child, endpoint };
  }
  throw new Error(`${program} has printed no address`);
}

test("each start has an empty task hub and its own clock", async () => {
  const server = await started();
  await server.worker({ orchestrators: [countTomorrow], activities: [double], entities: { counter: () => new Counter() } });
  const client = server.client();
  const instance = await client.scheduleNewOrchestration(countTomorrow, 21);
  await client.waitForOrchestrationStart(instance);
  await server.advance(23 * HOUR);
  expect((await client.getOrchestrationState(instance)).runtimeStatus).toBe(OrchestrationStatus.RUNNING);
  expect((await server.advance("2h")) - Date.now()).toBeGreaterThan(24 * HOUR);
  expect((await client.waitForOrchestrationCompletion(instance)).serializedOutput).toBe("42");
  expect(await server.run("instance", "list")).toContain(instance);

  const { endpoint } = server;
  await server.stop();
  expect(await isListening(endpoint)).toBe(false);
  expect(server.log).toContain("the clock has moved");
  await server.start();
  expect(await server.run("instance", "list")).not.toContain(instance);
  expect(Math.abs((await server.now()) - Date.now())).toBeLessThan(HOUR);
});

test("settings have an effect, and variables have none", async () => {
  vi.stubEnv("DURAHUB_CONFIG", "missing.toml");
  onTestFinished(() => vi.unstubAllEnvs());
  const server = await started({ settings: { task_hubs: ["default", "orders"], "http.dashboard": false } });
  expect(await server.run("hub", "list")).toContain("orders");
  expect(() => server.dashboard).toThrow("does not offer");
});

test("a server applies the file of its task hub", async () => {
  writeFileSync("hub.toml", "task_hub = 'shop'\nactivities.charge.timeout = '2m'");
  const server = await started({ settings: { apply: "hub.toml" } });
  expect(server.taskHub).toBe("shop");
  expect(await server.run("hub", "limit")).toContain("charge");
});

test.each([[true, "paused"], [false, "active"]])("with pauseSchedules: %s, a schedule is %s", async (pauseSchedules, state) => {
  writeFileSync("schedule.toml", "schedules.hourly = { every = '1h', start = 'report' }");
  const server = await started({ pauseSchedules, settings: { apply: "schedule.toml" } });
  expect(await server.run("schedule", "list")).toContain(state);
});

test("a map names mocks, in the task hub of the settings", async () => {
  const server = await started({ skipTime: "whileWaiting", settings: { task_hubs: ["shop"] } });
  await expect(server.worker({ activities: [vi.fn()] })).rejects.toThrow("Pass a map");
  const entities = { counter: () => new Counter() };
  await server.worker({ orchestrators: { order: countTomorrow }, activities: { double: vi.fn(() => 7) }, entities });
  const client = server.client();
  const instance = await client.scheduleNewOrchestration("order", 1);
  expect((await client.waitForOrchestrationCompletion(instance)).serializedOutput).toBe("7");
});

test("a stop after a wait in vain prints the steps and the waiting reason", async () => {
  const warn = vi.spyOn(globalThis.console, "warn").mockImplementation(() => {});
  onTestFinished(() => warn.mockRestore());
  const server = await started();
  await server.worker({ orchestrators: [countTomorrow] });
  const client = server.client();
  const instance = await client.scheduleNewOrchestration(countTomorrow, 1);
  await client.waitForOrchestrationStart(instance);
  await expect(client.waitForOrchestrationCompletion(instance, true, 0.1)).rejects.toThrow();
  await server.stop();
  expect(warn.mock.calls.join()).toMatch(/has not ended.*timer.*STEP.*Timer/s);
});

test("endless retries skip their pauses, and the report names the error", async () => {
  const warn = vi.spyOn(globalThis.console, "warn").mockImplementation(() => {});
  onTestFinished(() => warn.mockRestore());
  writeFileSync("forever.toml", "activities.pay.retry_for = 'forever'");
  const server = await started({ skipTime: true, settings: { apply: "forever.toml" } });
  const pay = vi.fn().mockRejectedValue(new RangeError("the bank is down"));
  async function* payout(ctx) {
    yield ctx.callActivity("pay");
  }
  await server.worker({ orchestrators: [payout], activities: { pay } });
  const client = server.client();
  const instance = await client.scheduleNewOrchestration(payout);
  // In real time, the later pauses would take minutes.
  await expect.poll(() => pay.mock.calls.length, { timeout: 30_000 }).toBeGreaterThan(20);
  await expect(client.waitForOrchestrationCompletion(instance, true, 1)).rejects.toThrow();
  await server.stop();
  expect(warn.mock.calls.join()).toMatch(/Activity pay has failed \d+ times .*\(RangeError\).*Last error: the bank is down/);
});

test("a wait for a held instance throws its error, unless a setting is off", async () => {
  const warn = vi.spyOn(globalThis.console, "warn").mockImplementation(() => {});
  onTestFinished(() => warn.mockRestore());
  writeFileSync("holds.toml", "hold_on = ['bugs']");
  async function* bill(ctx, customer) {
    yield ctx.callActivity("charge", customer.plan.price);
  }
  async function billWith(settings) {
    const server = await started({ settings: { apply: "holds.toml", ...settings } });
    await server.worker({ orchestrators: [bill] });
    const client = server.client();
    await client.scheduleNewOrchestration(bill, {}, "ann");
    return client;
  }

  const client = await billWith({});
  const held = { code: 9, message: expect.stringMatching(/TypeError.*reading 'price'/) };
  await expect(client.waitForOrchestrationStart("ann")).rejects.toMatchObject(held);
  await expect(client.waitForOrchestrationCompletion("ann")).rejects.toMatchObject(held);
  const patient = await billWith({ fail_waits_on_hold: false });
  await expect(patient.waitForOrchestrationCompletion("ann", true, 1)).rejects.toThrow("Timed out");
});

test("mistakes are explained", async () => {
  expect(() => new Server({ skip_time: true })).toThrow("skipTime");
  expect(() => new Server().client()).toThrow("not running");
  await expect(started({ settings: { partitons: 1 } })).rejects.toThrow(/did not start.*--partitions/s);
  const server = await started();
  await expect(server.start()).rejects.toThrow("already running");
  await expect(server.advance("soon")).rejects.toThrow(/code 2.*soon/s);
  await expect(server.advance(-1)).rejects.toThrow("0 or more");
});

test("the server ends if the test process is killed", async () => {
  const program = "const s = new (require('durahub').Server)(); s.start().then(() => console.log(s.connectionString))";
  const { child, endpoint } = await spawnWithServer(process.execPath, "-e", program);
  expect(await isListening(endpoint)).toBe(true);
  child.kill("SIGKILL");
  await expect.poll(() => isListening(endpoint), { timeout: 30_000 }).toBe(false);
});

test.skipIf(IS_WINDOWS).each(["SIGTERM", "SIGINT"])("the command runs a server, and passes %s on", async (signal) => {
  const ports = ["grpc", "http", "peer"].map((port) => `--${port}-addr=127.0.0.1:0`);
  const { child, endpoint } = await spawnWithServer(COMMAND, "serve", "--ephemeral", ...ports);
  expect(await isListening(endpoint)).toBe(true);
  child.kill(signal);
  expect(await once(child, "exit")).toEqual([0, null]);
  expect(await isListening(endpoint)).toBe(false);
});

test("the command ends with the code of the program", () => {
  expect(spawnSync(COMMAND, ["--unknown"], { shell: IS_WINDOWS }).status).toBe(2);
});
