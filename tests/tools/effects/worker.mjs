// Interprets the programs of programs.py with the JavaScript SDK: `worker.mjs FOLDER [ENDPOINT HUB]…`.

import { appendFileSync, readFileSync, writeSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const require = createRequire(join(process.cwd(), "package.json"));
const { Metadata } = require("@grpc/grpc-js");
const { EntityInstanceId, NoOpLogger, RetryPolicy, TaskFailedError, TaskHubGrpcWorker, whenAll, whenAny } = require("@microsoft/durabletask-js");

const NAMES = 64;
const [folder, ...hubs] = process.argv.slice(2);
const runs = new Map();

const worldOf = (id) => JSON.parse(readFileSync(join(folder, `${id}.json`), "utf8"));
const record = (id, line) => appendFileSync(join(folder, `${id}.log`), `${line}\n`);

async function activity(_, { case: id, name, time, quote, key }) {
  const run = (runs.get(`${id} ${name}`) ?? 0) + 1;
  runs.set(`${id} ${name}`, run);
  const recordAttempt = (word) => record(id, `${word} ${name} ${key} ${Date.now() / 1000}`);
  recordAttempt("begin");
  await sleep(time);
  record(id, `end ${name}`);
  while (run === 1 && worldOf(id).hanging.includes(name)) await sleep(100);
  const { broken, flaky } = worldOf(id);
  if (broken.includes(name) || (run === 1 && flaky.includes(name))) {
    recordAttempt("failed");
    throw new Error(`<${name}> is down`);
  }
  if (quote) record(id, `quote ${name} ${quote}`);
  recordAttempt("done");
  return run;
}

const account = {
  async run(operation) {
    const call = operation.getInput();
    await sleep(call.time);
    record(call.case, `done ${call.name}`);
  },
};

async function* orchestrator(ctx, data) {
  if (data.cause) return yield ctx.createTimer(0.05);
  if (data.case === null) return yield ctx.waitForExternalEvent("never");
  const world = worldOf(data.case);
  if (world.isSlow) await sleep(150);
  const entity = new EntityInstanceId("account", data.case);
  let result = null;

  function begin(call, more = {}) {
    // Each replay computes another key, but the history keeps that of the turn which has scheduled the call.
    const input = { ...call, case: data.case, key: `${ctx.instanceId}@${Date.now() / 1000}`, ...more };
    if (call.kind === "entity") return ctx.entities.callEntity(entity, call.name, input);
    const policy = { firstRetryIntervalInMilliseconds: call.pause, maxNumberOfAttempts: call.attempts };
    const retry = call.attempts > 1 ? new RetryPolicy(policy) : undefined;
    if (call.kind === "child") return ctx.callSubOrchestrator(call.name, input, { retry, instanceId: call.id ?? undefined });
    return ctx.callActivity(call.name, input, { retry });
  }

  for (const [index, { kind, calls, time }] of data.statements.entries()) {
    if (index === world.insertsAt) yield begin({ kind: "activity", name: "wrong", attempts: 1, time: 0 });
    // New code can throw between the beginning of a step and the wait for it.
    const begun = (step) => {
      if (index === world.throwsAt) throw new TypeError("currency is undefined");
      return step;
    };
    if (kind === "all") {
      [result] = yield begun(whenAll(calls.map((call) => begin(call))));
    } else if (["fallback", "compensate", "reword"].includes(kind)) {
      let failure;
      try {
        yield begun(begin(calls[0]));
      } catch (error) {
        if (!(error instanceof TaskFailedError)) throw error;
        failure = error;
      }
      if (failure && kind === "reword") throw new Error("The order could not be paid.");
      if (failure) yield begin(calls[1]);
      if (failure && kind === "compensate") throw failure;
    } else if (kind === "deadline") {
      yield begun(whenAny([ctx.createTimer(time / 1000), begin(calls[0])]));
    } else if (kind === "race") {
      yield begun(whenAny(calls.map((call) => begin(call))));
    } else if (kind === "timer") {
      yield begun(ctx.createTimer(time / 1000));
    } else if (kind === "event") {
      yield ctx.waitForExternalEvent(`go-${calls[0].name}`);
      yield begun(begin(calls[0]));
    } else if (kind === "quote") {
      const returned = yield begun(begin(calls[0], { tells: ctx.instanceId }));
      const sent = yield ctx.waitForExternalEvent(`from-${calls[0].name}`);
      yield begin(calls[1], { quote: `${sent} ${returned}` });
    } else if (kind === "signal") {
      begun(ctx.entities.signalEntity(entity, calls[0].operation ?? calls[0].name, { ...calls[0], case: data.case }));
    } else if (kind === "lock") {
      const lock = yield begun(ctx.entities.lockEntities(entity, new EntityInstanceId("account", `${data.case}-other`)));
      for (const call of calls) yield begin(call);
      lock.release();
    } else if (kind === "continue") {
      return ctx.continueAsNew({ ...data, statements: data.statements.slice(index + 1) }, false);
    }
  }
  if (data.tells) ctx.sendEvent(data.tells, `from-${data.name}`, result);
  return result;
}

const steps = Array.from({ length: NAMES }, (_, number) => `s${number}`);
for (let index = 0; index < hubs.length; index += 2) {
  const metadata = new Metadata();
  metadata.set("taskhub", hubs[index + 1]);
  const metadataGenerator = async () => metadata.clone();
  const worker = new TaskHubGrpcWorker({ hostAddress: hubs[index], metadataGenerator, logger: new NoOpLogger() });
  for (const name of ["root", "undo", ...steps]) worker.addNamedOrchestrator(name, orchestrator);
  for (const name of ["wrong", ...steps]) worker.addNamedActivity(name, activity);
  worker.addNamedEntity("account", () => account);
  await worker.start();
}
writeSync(1, "started with keys\n");
await text(process.stdin);
process.exit(0);
