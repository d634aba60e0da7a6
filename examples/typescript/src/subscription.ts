// A subscription that bills every 30 days, and takes plan changes and a cancellation as events.

import { type ActivityContext, type OrchestrationContext, whenAny } from "@microsoft/durabletask-js";
import { DAY_IN_SECONDS, type Steps } from "./order.js";

export interface Invoice {
  /** A real payment service charges each key at most once. */
  key: string;
  plan: string;
}

export interface Change {
  id: string;
  plan: string;
}

export interface Account {
  plan: string;
  due: string; // the first day of the next period
  changes?: string[]; // the ids of the last ten changes
}

export async function* subscription(ctx: OrchestrationContext, account: Account): Steps<void> {
  account.changes ??= [];
  ctx.setCustomStatus(account);
  const renewal = ctx.createTimer(new Date(account.due));
  while (true) {
    const event = ctx.waitForExternalEvent("change");
    if (!renewal.isComplete && (yield whenAny([event, renewal])) === renewal) {
      // An open wait would swallow the next event, and only an event can end it.
      ctx.sendEvent(ctx.instanceId, "change", "renew");
    }
    const change = (yield event) as Change | "renew";
    if (change === "renew") break;
    account.plan = change.plan;
    account.changes = [...account.changes, change.id].slice(-10);
    ctx.setCustomStatus(account);
    if (account.plan === "cancelled") return;
  }

  yield ctx.callActivity("bill", { key: `${ctx.instanceId}/${account.due}`, plan: account.plan });
  const nextDue = new Date(Date.parse(account.due) + 30 * DAY_IN_SECONDS * 1000);
  ctx.continueAsNew({ ...account, due: nextDue.toISOString().slice(0, 10) }, true);
}

export async function bill(ctx: ActivityContext, invoice: Invoice): Promise<void> {
  console.log(`Billed ${invoice.key} for the plan ${invoice.plan}.`);
}
