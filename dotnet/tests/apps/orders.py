"""The programs of OrderProgram.cs. Here a step begins only when it is yielded, so parallel steps are yielded together."""

from datetime import timedelta


def pay_unless(context, rival, payment):
    if (yield context.task_any([payment, rival])) is rival:
        return "given up"
    if isinstance(payment.result, Exception):
        raise payment.result
    return "paid"


def run_order(context, twice):
    order = context.instance_id
    program = order.split("-")[0]

    def book(action):
        return context.call_activity("Book", {"order": order, "action": action})

    if program == "batch":
        children = [f"{kind}-{order}" for kind in ("plain", "approved")]
        return (yield context.task_all([context.call_sub_orchestrator_with_retry("Order", twice, None, it) for it in children]))
    yield book("reserve")
    if program in ("plain", "approved"):
        yield book("pay")
        if program == "approved":
            yield context.wait_for_external_event("Approve")
        return (yield book("ship"))
    if program in ("saga", "insured"):
        try:
            if program == "saga":
                return (yield book("pay"))
            return (yield from pay_unless(context, book("insure"), book("pay")))
        except Exception:
            yield book("release")
            raise
    if program == "cancellable":
        return (yield from pay_unless(context, context.wait_for_external_event("Cancel"), book("pay")))
    if program == "mailed":
        both = context.task_all([book("mail"), book("pay")])
        return (yield from pay_unless(context, context.wait_for_external_event("Cancel"), both))
    if program == "urgent":
        deadline = context.create_timer(context.current_utc_datetime + timedelta(days=1))
        try:
            return (yield from pay_unless(context, deadline, book("pay")))
        finally:
            # The library 2.0 lacks this property, and lets the code cancel a timer that has fired.
            if not getattr(deadline, "is_completed", False):
                deadline.cancel()
    raise ValueError(f"there is no program {program}")
