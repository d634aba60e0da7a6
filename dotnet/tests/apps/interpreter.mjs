// Runs a random program with the library for Node. Generator.cs describes the steps.
import { createRequire } from "node:module";

const df = createRequire(import.meta.url)("durable-functions");

export function* runSteps(context, prefix, steps, notes) {
  for (const step of steps) {
    const result = yield* runStep(context, prefix, step, notes);
    notes.push(`${step.Number}=${result}`);
  }
  return notes;
}

function* runStep(context, prefix, step, notes) {
  const key = `${prefix}${step.Number}`;
  const entity = new df.EntityId("Counter", prefix + step.Entity);
  const shared = new df.EntityId("Counter", `${prefix}shared`);
  const input = step.Operation === "forward" ? shared.key : step.Number;
  switch (step.Kind) {
    case "activity":
      return yield context.callActivity("Flaky", { key, number: step.Count });
    case "retry":
      return yield context.callActivityWithRetry("Flaky", new df.RetryOptions(10, 2), { key, number: step.Count });
    case "parallel": {
      const call = (_, index) => context.callActivity("Flaky", { key: `${key}.${index}`, number: 0 });
      return yield context.Task.all(Array.from({ length: step.Count }, call));
    }
    case "timer":
      return yield context.createTimer(new Date(context.currentUtcDateTime.getTime() + 20));
    case "event":
      return yield context.waitForExternalEvent("Go");
    case "child":
      return yield context.callSubOrchestrator("Interpret", { Prefix: prefix, Steps: step.Steps, Notes: [] }, key);
    case "signal":
      return context.signalEntity(entity, step.Operation, input);
    case "call":
      return yield context.callEntity(entity, step.Operation, input);
    case "lock": {
      const lock = yield context.lock(entity, shared);
      try {
        const before = yield context.callEntity(shared, "get");
        yield context.callEntity(entity, step.Operation, input);
        return (yield context.callEntity(shared, "add", input)) - before;
      } finally {
        lock.release();
      }
    }
    case "status":
      return context.setCustomStatus(step.Count ? `status ${step.Number}` : null);
    case "try":
      try {
        yield* runSteps(context, prefix, step.Steps, notes);
        return null;
      } catch (error) {
        return `${error.constructor.name} ${error.message}`.split("\n")[0];
      }
    case "continue":
      return context.continueAsNew({ Prefix: prefix, Steps: step.Steps, Notes: [...notes] });
    default:
      throw new Error(`${step.Kind} ${step.Number}`);
  }
}
