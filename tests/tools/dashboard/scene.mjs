// Fills a task hub with one example of each situation that the dashboard explains.

import { until } from "./support.mjs";

/** Starts a worker and the examples, and waits until they are stable. `pictures` is the width of the fan-out. */
export async function buildScene(hub, pictures = 60) {
  const worker = await hub.worker("--schedule");
  const sleep = { ReserveStock: 0.15, CheckFraud: 0.4, QuoteTax: 0.1, ChargeCard: 0.6,
    PrintLabel: 0.1, BookCarrier: 0.3 };
  const labels = { version: "2", tags: { tenant: "acme" } };
  const untilWaits = (id, kind, name) => until(`${id} waits for ${kind}`, async () => {
    const [first] = (await hub.instance(id, "GET", "/waiting")).items;
    return first?.kind === kind && (!name || first.name === name);
  });
  await hub.start("order-stuck", "OrderFlow", { payWith: "ChargeCard2" }, labels);
  await hub.start("order-done", "OrderFlow", { sleep }, labels);
  await hub.start("order-failed", "OrderFlow", { sleep, fail: "BookCarrier" }, labels);
  await hub.start("order-slow", "OrderFlow", { sleep: { ChargeCard: 36000 } });
  await hub.start("gallery", "Gallery", pictures);
  await hub.start("reminder", "Reminder", 3 * 3600);
  for (const id of ["invoice-1", "invoice-2", "invoice-3"]) await hub.start(id, "Invoice");
  for (const id of ["approval-done", "approval", "approval-suspended"]) await hub.start(id, "Approval");
  await hub.instance("approval-done", "POST", "/events/approve", { input: "true" });
  await hub.untilStatus("approval-suspended", "running");
  await hub.instance("approval-suspended", "POST", "/suspend", { reason: "the customer has asked for time" });
  await hub.start("transfer-owner", "Transfer", "42");
  await untilWaits("transfer-owner", "event");
  await hub.start("transfer-next", "Transfer", "42");
  await until("a lock request waits", async () => (await hub.api("GET", "/locks")).items[0]?.waitingCount === 1);
  await untilWaits("order-stuck", "worker", "ChargeCard2");
  await untilWaits("order-slow", "result", "ChargeCard");
  await untilWaits("reminder", "timer");
  await untilWaits("approval", "event");
  for (const id of ["order-done", "gallery", "approval-done"]) await hub.untilStatus(id, "completed");
  for (const id of ["order-failed", "invoice-1", "invoice-2", "invoice-3"]) await hub.untilStatus(id, "failed");
  return worker;
}
