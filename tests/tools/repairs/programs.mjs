// The orchestrators of `programs.py` in JavaScript: `programs.mjs ENDPOINT`. A Python worker runs their activities.

import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { text } from "node:stream/consumers";

const require = createRequire(join(process.cwd(), "package.json"));
const { RetryPolicy, TaskHubGrpcWorker, whenAll, whenAny } = require("@microsoft/durabletask-js");

const HOUR = 3600;
const retry = new RetryPolicy({ maxNumberOfAttempts: 3, firstRetryIntervalInMilliseconds: 50 });

function meetBug() {
  if (existsSync(process.env.BUG)) throw new TypeError("no such plan");
}

const orchestrators = {
  async *order(ctx) {
    yield ctx.callActivity("charge");
    yield ctx.callActivity("ship");
    return "shipped";
  },

  async *undo(ctx) {
    yield ctx.callActivity("refund");
  },

  async *retrying_shop(ctx) {
    const retry = new RetryPolicy({ maxNumberOfAttempts: 3, firstRetryIntervalInMilliseconds: 300_000 });
    const results = yield whenAll([ctx.callSubOrchestrator("order", undefined, { retry }), ctx.callSubOrchestrator("payout", "ann")]);
    return results[0];
  },

  async *payout(ctx, seller) {
    yield ctx.callActivity("pay", seller);
  },

  async *payouts(ctx, sellers) {
    yield whenAll(sellers.map((it) => ctx.callSubOrchestrator("payout", it, { instanceId: `payout-${it}` })));
    return "paid";
  },

  async *fan_out(ctx, sellers) {
    yield whenAll(sellers.map((it) => ctx.callActivity("pay", it)));
    return "paid";
  },

  async *approved_order(ctx) {
    const [approval, deadline] = [ctx.waitForExternalEvent("approval"), ctx.createTimer(HOUR)];
    if ((yield whenAny([approval, deadline])) === deadline) return "expired";
    deadline.cancel();
    yield ctx.callActivity("pay");
    return "paid";
  },

  async *order_with_policy(ctx) {
    yield ctx.callActivity("charge");
    yield ctx.callActivity("ship", undefined, { retry });
    return "shipped";
  },

  async *order_with_bug(ctx) {
    yield ctx.callActivity("charge");
    meetBug();
    yield ctx.callActivity("ship");
    return "shipped";
  },

  async *inbox(ctx) {
    const seller = yield ctx.waitForExternalEvent("seller");
    yield ctx.callActivity("pay", seller);
    ctx.continueAsNew(null, true);
  },

  async *timed_payment(ctx) {
    const [payment, deadline] = [ctx.callActivity("pay"), ctx.createTimer(HOUR)];
    if ((yield whenAny([payment, deadline])) === deadline) {
      yield ctx.callActivity("release");
      return "given up";
    }
    payment.getResult();
    return "paid";
  },

  async *impatient_order(ctx) {
    yield ctx.callActivity("charge");
    const [shipment, stop] = [ctx.callActivity("ship"), ctx.waitForExternalEvent("stop")];
    if ((yield whenAny([shipment, stop])) === stop) {
      yield ctx.callActivity("refund");
      throw new Error("given up");
    }
    shipment.getResult();
  },

  async *subscription(ctx) {
    const leave = ctx.waitForExternalEvent("leave");
    while ((yield whenAny([leave, ctx.createTimer(HOUR)])) !== leave) {
      meetBug();
      yield ctx.callActivity("charge");
    }
    return "left";
  },

  async *waiter(ctx) {
    yield ctx.waitForExternalEvent("never");
  },

  async *leaver(ctx, plan) {
    const begin = {
      activity: () => ctx.callActivity("pay"),
      retried: () => ctx.callActivity("pay", undefined, { retry }),
      child: () => ctx.callSubOrchestrator("waiter"),
      timer: () => ctx.createTimer(24 * HOUR),
      event: () => ctx.waitForExternalEvent("never"),
    }[plan.open];
    const cause = plan.cause === "event" ? ctx.waitForExternalEvent("leave") : ctx.createTimer(HOUR);
    if (plan.when === "earlier") {
      yield whenAny([begin(), cause]);
    } else {
      yield cause;
      begin();
    }
    if (plan.end === "raise") throw new Error("left");
    if (plan.end === "continue") ctx.continueAsNew({ open: "event", cause: "event", when: "last", end: "return" }, false);
    return "left";
  },
};

const worker = new TaskHubGrpcWorker({ hostAddress: process.argv[2], workItemFilters: "auto" });
for (const [name, orchestrator] of Object.entries(orchestrators)) worker.addNamedOrchestrator(name, orchestrator);
await worker.start();
await text(process.stdin);
process.exit(0);
