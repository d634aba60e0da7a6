import { Server } from "durahub";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import { DAY_IN_SECONDS } from "../src/order.js";
import { type Invoice, subscription } from "../src/subscription.js";

const durahub = new Server({ settings: { apply: "hub.toml" } });

beforeEach(() => durahub.start());
afterEach(() => durahub.stop());

test("changes that pile up count once", async () => {
  const invoices: Invoice[] = [];
  let letBankAnswer = () => {};
  const bankAnswers = new Promise<void>((resolve) => (letBankAnswer = resolve));
  async function bill(ctx: unknown, invoice: Invoice) {
    invoices.push(invoice);
    await bankAnswers;
  }
  await durahub.worker({ orchestrators: { subscription }, activities: { bill } });
  const client = durahub.client();
  const change = (id: string, plan: string) => client.raiseOrchestrationEvent("ada", "change", { id, plan });
  const now = await durahub.now();
  const day = (days: number) => new Date(now.getTime() + days * DAY_IN_SECONDS * 1000).toISOString().slice(0, 10);
  await client.scheduleNewOrchestration("subscription", { plan: "basic", due: day(0) }, { instanceId: "ada" });
  await vi.waitFor(() => expect(invoices).toHaveLength(1), 30_000);

  // A suspended instance gets all that has piled up in one turn, as after an outage of the worker or a hold.
  // Here, changes surround the result of the charge.
  await client.suspendOrchestration("ada");
  await change("1", "team");
  await change("2", "basic");
  letBankAnswer();
  await durahub.advance("1d");
  await change("3", "pro");
  await client.resumeOrchestration("ada");
  await durahub.advance("1d");

  // A change follows the timer.
  await client.suspendOrchestration("ada");
  await durahub.advance("30d");
  await change("4", "pro");
  await client.resumeOrchestration("ada");
  await vi.waitFor(() => expect(invoices).toHaveLength(2), 30_000);
  await durahub.advance("1d");

  // The timer follows a change and the cancellation.
  await client.suspendOrchestration("ada");
  await change("5", "team");
  await change("6", "cancelled");
  await durahub.advance("30d");
  await client.resumeOrchestration("ada");

  const state = await client.waitForOrchestrationCompletion("ada");
  expect(JSON.parse(state!.serializedCustomStatus!).changes).toEqual(["1", "2", "3", "4", "5", "6"]);
  expect(invoices).toEqual([
    { key: `ada/${day(0)}`, plan: "basic" },
    { key: `ada/${day(30)}`, plan: "pro" },
  ]);
});
