// `subscription_worker.py` in JavaScript. It runs in a directory with the compiled files of examples/typescript.

import { text } from "node:stream/consumers";
import { TaskHubGrpcWorker } from "@microsoft/durabletask-js";
import { connection } from "./connection.js";
import { bill, subscription } from "./subscription.js";

const [version, start, speed] = process.argv.slice(2);
const plans = { basic: { price: 10 }, plus: { price: 20 }, pro: { price: 30 } };
if (version !== "broken") plans.legacy = { price: 7 };

function wrap(real) {
  const changed = {
    createTimer: (due) => real.createTimer(new Date(Number(start) * 1000 + due.getTime() / Number(speed))),
    callActivity: (name, invoice) => real.callActivity(name, { ...invoice, price: plans[invoice.plan].price }),
  };
  const unchanged = (name) => (typeof real[name] === "function" ? real[name].bind(real) : real[name]);
  return new Proxy(real, { get: (_, name) => changed[name] ?? unchanged(name) });
}

const worker = new TaskHubGrpcWorker(connection);
worker.addNamedOrchestrator("subscription", (ctx, account) => subscription(wrap(ctx), account));
worker.addNamedActivity("bill", bill);
await worker.start();
await text(process.stdin);
process.exit(0);
