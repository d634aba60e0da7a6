// The app for Node, with the real durable-functions library, and its half of the bridge to the test host.
import { appendFileSync, existsSync, readdirSync, rmSync } from "node:fs";
import { createRequire } from "node:module";
import { basename, dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { bugs, order } from "./bugs.mjs";
import { undoOrder } from "./handler.mjs";
import { runSteps } from "./interpreter.mjs";
import { runOrder } from "./orders.mjs";

// The libraries are installed outside the sources. Unlike an import, require searches NODE_PATH.
const require = createRequire(import.meta.url);
const { app, InvocationContext } = require("@azure/functions");
const functions = new Map();
app.generic = (name, options) => functions.set(name, options);
const df = require("durable-functions");

const DATE_LIKE = "2024-01-02T03:04:05.000Z";
const attempts = new Map();

df.app.activity("Echo", { handler: (text) => text });

df.app.activity("Flaky", {
  handler: ({ key, number }) => {
    attempts.set(key, (attempts.get(key) ?? 0) + 1);
    if (attempts.get(key) <= number) throw new RangeError("no answer from the bank");
    return attempts.get(key);
  },
});

df.app.activity("Refuse", {
  handler: (message) => {
    throw new Error(message);
  },
});

class CardDeclined extends Error {
  name = "CardDeclined";
}

class CardDeclinedWithoutName extends Error {}

df.app.activity("Pay", {
  handler: ({ account }) => {
    const seller = basename(account);
    if (existsSync(join(dirname(account), "outage"))) throw new Error("the bank is down");
    if (seller === "declined") throw new CardDeclined("insufficient funds");
    if (seller === "nameless") throw new CardDeclinedWithoutName("insufficient funds");
    if (seller === "wrapped") throw new Error("cannot pay", { cause: new CardDeclined("insufficient funds") });
    appendFileSync(account, "paid\n");
    return "paid";
  },
});

df.app.activity("Stumble", { handler: (bug) => bugs[bug](order) });

df.app.entity("Counter", ({ df: entity }) => {
  const count = entity.getState(() => 0);
  switch (entity.operationName) {
    case "add":
      entity.setState(count + entity.getInput());
      return entity.return(count + entity.getInput());
    case "get":
      return entity.return(count);
    case "forward":
      // Azure Storage would take "Counter" for another entity here.
      return entity.signalEntity(new df.EntityId("counter", entity.getInput()), "add", 7);
    case "stumble":
      try {
        return bugs[entity.getInput()](order);
      } catch (error) {
        // The library would lose the message of an Error.
        throw error.message;
      }
    case "delete":
      return entity.destructOnExit();
    default:
      throw new Error("the account is closed");
  }
});

const later = (context, milliseconds) => new Date(context.currentUtcDateTime.getTime() + milliseconds);

function* caught(step) {
  try {
    yield step;
    return "no error";
  } catch (error) {
    return [error.constructor.name, error.message.split("\n")[0]];
  }
}

/** Waits until signals have brought a counter to a value. */
function* count(context, counter, value) {
  for (;;) {
    const current = yield context.callEntity(counter, "get");
    if (current >= value) return current;
    yield context.createTimer(later(context, 200));
  }
}

function* transfer(context, from, to) {
  const lock = yield context.lock(from, to);
  const balances = [yield context.callEntity(from, "add", -10), yield context.callEntity(to, "add", 10)];
  lock.release();
  return balances;
}

/** Ends the process if the path of a file begins with the prefix. Each crash deletes one such file. */
function crashIfAsked(prefix) {
  const [ticket] = readdirSync(dirname(prefix)).filter((name) => name.startsWith(basename(prefix)));
  if (!ticket) return;
  rmSync(join(dirname(prefix), ticket), { force: true });
  process.exit(3);
}

const counterOf = (key) => new df.EntityId("Counter", key);
const twice = new df.RetryOptions(10, 2);

const scenarios = {
  *activities(context) {
    return yield context.Task.all(["Grüße 🌍", DATE_LIKE, null].map((text) => context.callActivity("Echo", text)));
  },
  *retries(context, key) {
    const attempt = yield context.callActivityWithRetry("Flaky", twice, { key, number: 1 });
    return [attempt, yield* caught(context.callActivityWithRetry("Flaky", twice, { key: "never", number: 9 }))];
  },
  *throws(context) {
    yield context.callActivity("Echo", "before");
    throw new Error("out of stock");
  },
  *refuses(context, message) {
    yield context.callActivity("Refuse", message);
  },
  *flaky(context, key) {
    const first = yield context.callActivity("Flaky", { key: `${key}-first`, number: 0 });
    return [first, yield context.callActivity("Flaky", { key, number: 1 })];
  },
  *payout(context, account) {
    try {
      return yield context.callActivity("Pay", { account });
    } catch {
      return "refused";
    }
  },
  *pays(context, account) {
    yield context.callActivity("Pay", { account });
  },
  *"child-pays"(context, key) {
    yield context.Task.all([context.callSubOrchestrator("Scenario", { scenario: "pays", key })]);
  },
  *bug(context, name) {
    yield context.callActivity("Echo", "before");
    if (!process.argv.includes("--fixed")) bugs[name](order);
  },
  *"bug-in-activity"(context, name) {
    yield context.callActivity("Stumble", name);
  },
  *"bug-in-entity"(context, name) {
    yield context.callEntity(counterOf(name), "stumble", name);
  },
  *"bug-in-child"(context, key) {
    yield context.callSubOrchestrator("Scenario", { scenario: "bug-in-activity", key });
  },
  *rejects(context, message) {
    yield context.callActivity("Echo", "before");
    throw new TypeError(message);
  },
  *crashes(context, directory) {
    crashIfAsked(join(directory, "crash-first"));
    yield context.callActivity("Echo", "before");
    crashIfAsked(join(directory, "crash-later"));
  },
  *"child-crashes"(context, key) {
    return yield* caught(context.callSubOrchestrator("Scenario", { scenario: "crashes", key }, "child"));
  },
  *charges(context, key) {
    for (const payment of [key, "1234", { key, amount: 5 }]) yield context.callActivity("Charge", payment);
    yield* scenarios.event(context);
  },
  *newer(context, key) {
    return yield context.callActivity("Insure", key);
  },
  *timers(context) {
    const due = later(context, 200);
    const late = context.createTimer(later(context, 2 * 86_400_000));
    yield context.Task.any([context.createTimer(due), late]);
    late.cancel();
    return context.currentUtcDateTime >= due;
  },
  *identity(context) {
    const identity = `${context.newGuid(context.instanceId)} ${context.currentUtcDateTime.getTime()}`;
    return { isStable: (yield context.callActivity("Echo", identity)) === identity, version: context.version };
  },
  *event(context) {
    yield context.callActivity("Echo", "before");
    context.setCustomStatus({ step: "waiting" });
    return yield context.waitForExternalEvent("Go");
  },
  *children(context) {
    const result = yield context.callSubOrchestrator("Scenario", { scenario: "identity" });
    return [result, yield* caught(context.callSubOrchestrator("Scenario", { scenario: "throws" }))];
  },
  *"child-retry"(context, key) {
    return yield context.callSubOrchestratorWithRetry("Scenario", twice, { scenario: "event" }, key);
  },
  *continue(context, key) {
    return yield* count(context, counterOf(key), 4);
  },
  *entities(context) {
    const counter = counterOf(DATE_LIKE);
    context.signalEntity(counter, "add", 2);
    const results = [yield context.callEntity(counter, "add", 5), yield* caught(context.callEntity(counter, "fail"))];
    return [...results, yield context.callEntity(counter, "delete"), yield context.callEntity(counter, "get")];
  },
  *signals(context, key) {
    yield context.callEntity(counterOf(key), "forward", `${key}-other`);
    return yield* count(context, counterOf(`${key}-other`), 7);
  },
  *locks(context, key) {
    const accounts = [counterOf(key), counterOf(`${key}-other`)];
    yield* transfer(context, ...accounts);
    return yield* transfer(context, ...accounts);
  },
  *http(context, url) {
    const response = yield context.callHttp({ method: "GET", url });
    return `${response.statusCode} ${response.content}`;
  },
  *traced(context, key) {
    context.signalEntity(counterOf(key), "add", 1);
    yield context.callEntity(counterOf(key), "get");
    return yield context.callSubOrchestrator("Scenario", { scenario: "timers" });
  },
};

df.app.orchestration("Scenario", function* ({ df: context }) {
  const { scenario, key = "unused", number = 0 } = context.getInput();
  if (scenario === "continue" && number < 4) {
    // Three generations end in one turn, and the fourth in a later one.
    context.signalEntity(counterOf(key), "add", 1);
    if (number === 3) yield context.callActivity("Echo", "between");
    return context.continueAsNew({ scenario, key, number: number + 1 });
  }
  const result = yield* scenarios[scenario](context, key);
  yield context.callActivity("Echo", "one more turn");
  return result;
});

df.app.orchestration("Interpret", function* ({ df: context }) {
  const { Prefix, Steps, Notes } = context.getInput();
  return yield* runSteps(context, Prefix, Steps, Notes);
});

df.app.orchestration("Order", function* ({ df: context }) {
  return yield* runOrder(context, twice);
});

df.app.orchestration("Refund", function* ({ df: context }) {
  yield context.callActivity("Book", { order: context.getInput().instanceId, action: "refund" });
});

df.app.orchestration("UndoOrder", undoOrder);

async function runClient(binding) {
  const input = df.input.durableClient();
  const context = new InvocationContext({ options: { trigger: { type: "x", name: "x" }, extraInputs: [input], extraOutputs: [] } });
  context.extraInputs.set(input, binding);
  const client = df.getClient(context);

  const terminated = { createdTimeFrom: new Date(Date.now() - 1000), runtimeStatus: ["Terminated"] };
  for (const instanceId of ["client-done", "client-stopped"]) {
    await client.startNew("Scenario", { instanceId, input: { scenario: "event" } });
  }
  await client.raiseEvent("client-done", "Go", "now");
  await client.terminate("client-stopped", "enough");
  await client.signalEntity(counterOf("client"), "add", 3);
  while (
    !(await client.getStatus("client-done")).output ||
    !(await client.readEntityState(counterOf("client"))).entityExists ||
    (await client.getStatusBy(terminated)).length === 0
  ) {
    await sleep(100);
  }
  return {
    listed: (await client.getStatusBy(terminated)).map((it) => it.instanceId),
    purged: (await client.purgeInstanceHistoryBy(terminated)).instancesDeleted,
    kept: (await client.getStatus("client-done")).output,
    counter: (await client.readEntityState(counterOf("client"))).entityState,
  };
}

const contexts = {
  orchestrationTrigger: df.DummyOrchestrationContext,
  entityTrigger: df.DummyEntityContext,
  activityTrigger: InvocationContext,
};

function invoke(name, input) {
  if (name === "Client") return runClient(input);
  const { handler, trigger } = functions.get(name);
  return handler(input, new contexts[trigger.type]());
}

createInterface(process.stdin).on("line", async (line) => {
  const { id, name, payload } = JSON.parse(line);
  let answer;
  try {
    answer = { result: JSON.stringify((await invoke(name, JSON.parse(payload))) ?? null) };
  } catch (error) {
    answer = { error: error.message ?? JSON.stringify(error), stack: error.stack ?? "" };
  }
  process.stdout.write(`${JSON.stringify({ id, ...answer })}\n`);
});
