// The patterns of the manual. Their activities stand in for real services.

import {
  EntityInstanceId,
  type OrchestrationContext,
  RetryPolicy,
  TaskEntity,
  type TaskHubGrpcWorker,
  whenAll,
  whenAny,
} from "@microsoft/durabletask-js";
import { DAY_IN_SECONDS, type Steps } from "./order.js";
import { bill, subscription } from "./subscription.js";

async function* totalPrice(ctx: OrchestrationContext, items: string[]): Steps<number> {
  const lookups = items.map((item) => ctx.callActivity("get_price", item));
  const prices = (yield whenAll(lookups)) as number[];
  return prices.reduce((sum, price) => sum + price, 0);
}

async function* quote(ctx: OrchestrationContext, items: string[]): Steps<number> {
  const instanceId = `${ctx.instanceId}-price`;
  const price = (yield ctx.callSubOrchestrator("total_price", items, { instanceId })) as number;
  const shipping = 5;
  return price + shipping;
}

async function* notify(ctx: OrchestrationContext, text: string): Steps<string> {
  const policy = new RetryPolicy({
    maxNumberOfAttempts: 3,
    firstRetryIntervalInMilliseconds: 1000,
    backoffCoefficient: 2,
    maxRetryIntervalInMilliseconds: 60_000,
  });
  try {
    yield ctx.callActivity("send_sms", text, { retry: policy });
    return "sent by SMS";
  } catch {
    yield ctx.callActivity("send_mail", text);
    return "sent by mail";
  }
}

async function* review(ctx: OrchestrationContext, subject: string): Steps<string> {
  const decision = ctx.waitForExternalEvent("decision"); // once, outside the loop
  for (let day = 0; day < 3; day++) {
    yield ctx.callActivity("send_mail", `Please review ${subject}`);
    const first = yield whenAny([decision, ctx.createTimer(DAY_IN_SECONDS)]);
    if (first === decision) {
      return decision.getResult() === true ? "approved" : "rejected";
    }
  }
  return "expired";
}

async function* trip(ctx: OrchestrationContext, parts: string[]): Steps<string> {
  const attempted: string[] = [];
  try {
    for (const part of parts) {
      const booking = `${ctx.instanceId}/${part}`;
      attempted.push(booking);
      yield ctx.callActivity("book", booking);
    }
    return "booked";
  } catch {
    for (const booking of attempted.toReversed()) {
      yield ctx.callActivity("release", booking);
    }
    return "not booked";
  }
}

async function* trackParcel(ctx: OrchestrationContext, check: number): Steps<string | void> {
  if (yield ctx.callActivity("is_delivered", check)) {
    return `delivered at check ${check}`;
  }
  yield ctx.createTimer(new Date(ctx.currentUtcDateTime.getTime() + 2000));
  ctx.continueAsNew(check + 1, true); // true keeps unread events
}

class Stock extends TaskEntity<number> {
  protected initializeState(): number {
    return 0;
  }

  add(count: number): void {
    this.state += count;
  }

  take(count: number): boolean {
    if (this.state < count) return false;
    this.state -= count;
    return true;
  }
}

async function* reserve(ctx: OrchestrationContext, item: string): Steps<string> {
  const taken = yield ctx.entities.callEntity(new EntityInstanceId("stock", item), "take", 1);
  return taken ? "reserved" : "sold out";
}

async function* dailyReport(ctx: OrchestrationContext): Steps<void> {
  const found = /\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d/.exec(ctx.instanceId);
  if (!found) throw new Error("the id has no planned time; start this with a schedule");
  const planned = new Date(`${found[0]}Z`);
  yield ctx.callActivity("send_mail", `Report for ${planned.toISOString().slice(0, 10)}`);
}

export function addPatterns(worker: TaskHubGrpcWorker): void {
  worker.addNamedOrchestrator("total_price", totalPrice);
  worker.addNamedOrchestrator("quote", quote);
  worker.addNamedOrchestrator("notify", notify);
  worker.addNamedOrchestrator("review", review);
  worker.addNamedOrchestrator("trip", trip);
  worker.addNamedOrchestrator("track_parcel", trackParcel);
  worker.addNamedOrchestrator("reserve", reserve);
  worker.addNamedOrchestrator("daily_report", dailyReport);
  worker.addNamedOrchestrator("subscription", subscription);
  worker.addNamedEntity("stock", () => new Stock());

  worker.addNamedActivity("get_price", (ctx, item: string) => 10 * item.length);
  worker.addNamedActivity("send_sms", () => {
    console.log("The SMS gateway is down.");
    throw new Error("the SMS gateway is down");
  });
  worker.addNamedActivity("send_mail", (ctx, text: string) => console.log(`Mail: ${text}`));
  worker.addNamedActivity("book", (ctx, booking: string) => {
    if (booking.endsWith("/yacht")) throw new Error("no yacht is free");
    console.log(`Booked ${booking}.`);
  });
  worker.addNamedActivity("release", (ctx, booking: string) => console.log(`Released ${booking}.`));
  worker.addNamedActivity("is_delivered", (ctx, check: number) => check >= 3);
  worker.addNamedActivity("bill", bill);
}
