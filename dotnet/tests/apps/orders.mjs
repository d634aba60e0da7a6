// The programs of OrderProgram.cs. Here a step begins only when it is yielded, so parallel steps are yielded together.

export function* runOrder(context, twice) {
  const order = context.instanceId;
  const program = order.split("-")[0];
  const book = (action) => context.callActivity("Book", { order, action });
  const child = (kind) => context.callSubOrchestratorWithRetry("Order", twice, undefined, `${kind}-${order}`);

  function* payUnless(rival, payment) {
    if ((yield context.Task.any([payment, rival])) === rival) return "given up";
    if (payment.isFaulted) throw payment.result;
    return "paid";
  }

  if (program === "batch") return yield context.Task.all([child("plain"), child("approved")]);
  yield book("reserve");
  switch (program) {
    case "plain":
    case "approved":
      yield book("pay");
      if (program === "approved") yield context.waitForExternalEvent("Approve");
      return yield book("ship");
    case "saga":
    case "insured":
      try {
        if (program === "saga") return yield book("pay");
        return yield* payUnless(book("insure"), book("pay"));
      } catch (error) {
        yield book("release");
        throw error;
      }
    case "cancellable":
      return yield* payUnless(context.waitForExternalEvent("Cancel"), book("pay"));
    case "mailed":
      return yield* payUnless(context.waitForExternalEvent("Cancel"), context.Task.all([book("mail"), book("pay")]));
    case "urgent": {
      const deadline = context.createTimer(new Date(context.currentUtcDateTime.getTime() + 86_400_000));
      try {
        return yield* payUnless(deadline, book("pay"));
      } finally {
        if (!deadline.isCompleted) deadline.cancel();
      }
    }
    default:
      throw new Error(`there is no program ${program}`);
  }
}
