// The manual's handler for Node. A test compares the two.

const UNDO = { Charge: "RefundCharge" };

// The library has encoded a string once more, but no other value.
const inputOf = ({ input: [value] }) => (typeof value === "string" ? JSON.parse(value) : value);
const allSteps = (run) => (run.steps ?? []).flatMap((step) => [step, ...allSteps(step)]);

export function* undoOrder({ df: context }) {
  const end = context.getInput();
  const left = end.omittedSteps || end.wasRepaired ? ["unknown steps"] : [];
  for (const step of allSteps(end).reverse()) {
    if (!UNDO[step.name]) continue;
    if (step.omitted?.includes("input")) {
      left.push(step.name);
      continue;
    }
    try {
      yield context.callActivity(UNDO[step.name], inputOf(step));
    } catch {
      left.push(step.name);
    }
  }
  if (left.length > 0) throw new Error(`a person must undo the rest of this order: ${left}`);
}
