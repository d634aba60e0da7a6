// The handler that refunds a cancelled or failed order.

import type { OrchestrationContext } from "@microsoft/durabletask-js";
import type { HandlerInput } from "./handler-input.js";
import type { Steps } from "./order.js";

export async function* undoOrder(ctx: OrchestrationContext, order: HandlerInput): Steps<void> {
  if (order.steps.some((step) => step.name === "ship")) {
    throw new Error("the item may have shipped; please check this order");
  }

  // Even a failed attempt may have taken the money. All attempts have one key.
  const charge = order.steps.find((step) => step.name === "charge");
  if (charge) {
    yield ctx.callActivity("refund", charge.input);
  }

  if (order.isTruncated || order.wasRepaired) {
    throw new Error("steps may be missing; please check this order");
  }
}
