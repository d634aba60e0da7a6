import { OrchestrationStatus } from "@microsoft/durabletask-js";
import { Server } from "durahub";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { order } from "../src/order.js";
import { undoOrder } from "../src/undo.js";

const laptop = { item: "laptop", amount: 1200, card: "visa" };

const durahub = new Server({ skipTime: "whileWaiting", settings: { apply: "hub.toml" } });
const activities = { charge: vi.fn(), refund: vi.fn(), ship: vi.fn() };

beforeEach(async () => {
  await durahub.start();
  await durahub.worker({ orchestrators: { order, undo_order: undoOrder }, activities });
});
afterEach(async ({ task }) => {
  try {
    if (task.result?.state === "fail") {
      console.log(`Instances of Durahub:\n${await durahub.report()}\nLog of Durahub:\n${durahub.log}`);
    }
  } finally {
    await durahub.stop();
  }
});

test("an order without approval is refunded", async () => {
  const client = durahub.client();
  const id = await client.scheduleNewOrchestration("order", laptop);

  const state = await client.waitForOrchestrationCompletion(id);

  expect(state?.serializedOutput).toBe('"refunded"');
  expect(activities.refund).toHaveBeenCalledOnce();
  expect(activities.ship).not.toHaveBeenCalled();
});

test("an approval after two days is in time", async () => {
  const client = durahub.client();
  const id = await client.scheduleNewOrchestration("order", laptop);
  await client.waitForOrchestrationStart(id);

  await durahub.advance("2d");
  await client.raiseOrchestrationEvent(id, "approval", true);

  const state = await client.waitForOrchestrationCompletion(id);
  expect(state?.serializedOutput).toBe('"shipped"');
});

test("a cancelled order is refunded", async () => {
  const client = durahub.client();
  const id = await client.scheduleNewOrchestration("order", laptop);
  await vi.waitFor(() => expect(activities.charge).toHaveBeenCalled(), 30_000);

  await durahub.run("instance", "cancel", id);

  const state = await client.waitForOrchestrationCompletion(id);
  expect(state?.runtimeStatus).toBe(OrchestrationStatus.TERMINATED);
  expect(activities.refund).toHaveBeenCalledOnce();
});
