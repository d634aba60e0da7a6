"""The orchestrators of the orders. race_programs.py chooses their arguments.

Each one gets a `Code`. It returns nothing if all its payments are in effect.
"""

from durabletask.task import TaskFailedError, when_all, when_any

from race_code import await_in_turn

# Orders that want all their steps.


def sequence(code, kind, has_policy=False):
    for what in "ab":
        yield code.step(what, kind, has_policy)


def sequence_with_status(code):
    try:
        yield from sequence(code, "activity")
    except TaskFailedError:
        code.context.set_custom_status("failed")
        raise


def fan_out(code, kind, join, has_policy=False):
    tasks = [code.step(what, kind, has_policy) for what in "ab"]
    if join == "all":
        yield when_all(tasks)
    elif join == "first":
        yield from await_in_turn(tasks)
    else:
        yield from count_failures(code, tasks, shows_progress=join == "progress")


def count_failures(code, tasks, shows_progress=False):
    failures = 0
    while tasks:
        task = yield when_any(tasks)
        tasks.remove(task)
        failures += task.is_failed
        if shows_progress:
            code.context.set_custom_status({"open": len(tasks), "failed": failures})
    if failures:
        raise RuntimeError(f"{failures} payments are missing")


def mixed_fan_out(code):
    yield when_all([code.activity("a"), code.activity("b", "book")])


def children_and_approval(code):
    yield when_all([code.child("a"), code.child("b"), code.event("approval")])


def batches(code, kind, goes_on):
    is_complete = True
    for batch in ("ab", "c"):
        try:
            yield when_all([code.step(what, kind) for what in batch])
        except TaskFailedError:
            if not goes_on:
                raise
            is_complete = False
    if not is_complete:
        raise RuntimeError("a batch is incomplete")


def window(code, kind):
    """Runs two steps at a time. Its children have the same input, and find their work in their ids."""

    def begin(what):
        if kind == "activity":
            return code.activity(what)
        return code.context.call_sub_orchestrator("payout_by_id", instance_id=f"{code.context.instance_id}-{what}")

    tasks = [begin("a"), begin("b")]
    yield when_any(tasks)
    yield when_all([*tasks, begin("c")])


def reminder(code, kind, rival, answer):
    task = code.step("a", kind)
    if (yield when_any([task, begin_rival(code, rival)])) is not task:
        if answer == "mail":
            yield code.activity("mail", "mail")
        else:
            code.context.set_custom_status("late")
    yield task


def bug(code, place):
    """The bug comes `before` the step b, or `beside` it."""
    first = code.activity("a")
    second = code.activity("b") if place == "beside" else None
    yield first
    code.hit_bug()
    yield second or code.activity("b")


# Beginnings of an order. Each returns true if the order may go on.


def approval(code):
    timer = code.timer()
    if (yield when_any([code.event("approval"), timer])) is timer:
        return False
    timer.cancel()
    return True


def reservation_with_timeout(code):
    timer, task = code.timer(), code.activity("reserve", "book")
    if (yield when_any([task, timer])) is timer:
        code.give_up(task, "timer")
        return False
    timer.cancel()
    task.get_result()
    return True


# Orders that give steps up.


def begin_rival(code, rival):
    if rival == "timer":
        return code.timer()
    return code.event("stop") if rival == "event" else code.activity("check", "check")


def race(code, kind, rival, age, reaction, has_policy=False, catches=False):
    """An `older` rival begins one turn before the payment."""
    other = None
    if age == "older":
        other = begin_rival(code, rival)
        yield code.activity("reserve", "book")
    task = code.step("a", kind, has_policy)
    other = other or begin_rival(code, rival)
    winner = yield when_any([task, other])
    if winner is task and catches and task.is_failed:
        code.give_up(task, "failure")
    elif winner is task:
        return task.get_result()
    else:
        other.get_result()
        code.give_up(task, rival)
    return (yield from react(code, reaction, task))


def catching_race(code, reaction):
    return (yield from race(code, "activity", "timer", "new", reaction, catches=True))


def race_beside_step(code, rival):
    """Only a races. The reaction to its loss waits for b."""
    other = begin_rival(code, rival)
    yield code.activity("reserve", "book")
    task, sibling = code.activity("a"), code.activity("b")
    has_won = (yield when_any([task, other])) is task
    if not has_won:
        code.give_up(task, rival)
    yield sibling
    return task.get_result() if has_won else (yield from react(code, "release"))


def fan_out_with_timeouts(code):
    timers = {code.activity(what): code.timer() for what in "ab"}
    is_complete = True
    while timers:
        winner = yield when_any([*timers, *timers.values()])
        task = next(it for it, timer in timers.items() if winner in (it, timer))
        if timers.pop(task) is winner:
            code.give_up(task, "timer")
        is_complete &= winner is task and not task.is_failed
    if not is_complete:
        raise RuntimeError("a payment is missing")


def saga(code, kind, payments, reaction):
    tasks = [code.step(what, kind) for what in payments]
    try:
        yield when_all(tasks)
    except TaskFailedError:
        for task in tasks:
            code.give_up(task, "failure")
        return (yield from react(code, reaction))


def fallback(code):
    task = code.child("a")
    try:
        yield task
    except TaskFailedError:
        code.give_up(task, "failure")
        yield code.child("cheque")
        raise RuntimeError("paid by cheque") from None


def react(code, reaction, loser=None):
    yield from before_release(code, reaction)
    if reaction != "throw":
        yield from release(code, reaction)
    if reaction == "drain":
        yield when_any([loser])
    if reaction == "return":
        return "given up"
    raise RuntimeError("given up")


def before_release(code, reaction):
    if reaction == "bug":
        code.hit_bug()
    elif reaction == "sleep":
        yield code.timer()
    elif reaction == "status":
        code.context.set_custom_status("given up")
    if reaction in ("status", "silent"):
        yield code.event("decision")


def release(code, reaction):
    task = code.activity("release", "release")
    if reaction == "two releases":
        yield when_all([task, code.activity("second release", "release")])
    elif reaction == "release with timeout":
        if (yield when_any([task, code.timer()])) is task:
            task.get_result()
    elif reaction != "unawaited":
        yield task


# Orders with compensation handlers.


def insured_sequence(code, has_approval):
    yield from sequence(code, "activity")
    if has_approval:
        yield code.event("approval")
    yield code.activity("confirm", "confirm")


def insured_child(code, ids, has_policy=False):
    instance = f"{code.scene.root}-seller" if ids == "explicit" else None
    return code.child("a", "insured_payout", has_policy, instance)


def single_child(code, ids, has_policy=False):
    yield insured_child(code, ids, has_policy)


def handwritten_retry(code, ids):
    try:
        yield insured_child(code, ids)
    except TaskFailedError:
        yield insured_child(code, ids)


def impatient_retry(code):
    first = insured_child(code, "explicit")
    if (yield when_any([first, code.timer()])) is not first or first.is_failed:
        yield insured_child(code, "explicit")


def policy_beside_sibling(code):
    yield when_all([code.child("b"), insured_child(code, "generated", has_policy=True)])


# Loops. Each event is an order, and the input has the orders of the earlier generations.


def loop(code, taken, count, work):
    """A client that has lost its connection sends an event twice."""
    while (order := (yield code.event("order"))) in taken:
        pass
    yield from work(code, order)
    if len(taken) + 1 < count:
        code.context.continue_as_new([*taken, order], save_events=True)
    return "drained"


def pay_order(code, order):
    yield code.activity(order)


def pay_order_after_bug(code, order):
    code.hit_bug()
    yield code.activity(order)


def try_order(code, order, instance=None):
    try:
        yield code.child(order, "insured_payout", instance=instance)
    except TaskFailedError:
        code.context.set_custom_status(f"{order} has failed")


def try_order_with_its_id(code, order):
    yield from try_order(code, order, f"{code.scene.root}-{order}")
