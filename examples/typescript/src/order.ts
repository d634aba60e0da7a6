// The order process of the tutorial.

import { type OrchestrationContext, type Task, whenAny } from "@microsoft/durabletask-js";
import type { Payment } from "./activities.js";

/** An orchestrator is a generator: it yields each step, and gets the result of this step back. It never uses `await`. */
export type Steps<Result> = AsyncGenerator<Task<unknown>, Result, unknown>;

export interface Purchase {
  item: string;
  amount: number;
  card: string;
}

export const DAY_IN_SECONDS = 24 * 60 * 60;

export async function* order(ctx: OrchestrationContext, purchase: Purchase): Steps<string> {
  const payment: Payment = { key: ctx.newGuid(), amount: purchase.amount, card: purchase.card };
  yield ctx.callActivity("charge", payment);

  if (purchase.amount >= 1000 && !(yield* isApproved(ctx))) {
    yield ctx.callActivity("refund", payment);
    return "refunded";
  }

  yield ctx.callActivity("ship", { key: payment.key, item: purchase.item });
  return "shipped";
}

async function* isApproved(ctx: OrchestrationContext): Steps<boolean> {
  const approval = ctx.waitForExternalEvent("approval");
  const timeout = ctx.createTimer(3 * DAY_IN_SECONDS);
  const first = yield whenAny([approval, timeout]);
  return first === approval && approval.getResult() === true;
}
