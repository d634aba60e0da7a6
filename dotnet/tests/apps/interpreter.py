"""Runs a random program with the library for Python. Generator.cs describes the steps."""

from datetime import timedelta

import azure.durable_functions as df


def run_steps(context, prefix, steps, notes):
    for step in steps:
        result = yield from run_step(context, prefix, step, notes)
        notes.append(f"{step['Number']}={result}")
    return notes


def run_step(context, prefix, step, notes):
    number = step["Number"]
    key = f"{prefix}{number}"
    entity = df.EntityId("Counter", prefix + step["Entity"])
    flaky = {"key": key, "number": step["Count"]}
    match step["Kind"]:
        case "activity":
            return (yield context.call_activity("Flaky", flaky))
        case "retry":
            return (yield context.call_activity_with_retry("Flaky", df.RetryOptions(10, 2), flaky))
        case "parallel":
            inputs = [{"key": f"{key}.{it}", "number": 0} for it in range(step["Count"])]
            return (yield context.task_all([context.call_activity("Flaky", it) for it in inputs]))
        case "timer":
            yield context.create_timer(context.current_utc_datetime + timedelta(milliseconds=20))
        case "event":
            return (yield context.wait_for_external_event("Go"))
        case "child":
            child = {"Prefix": prefix, "Steps": step["Steps"], "Notes": []}
            return (yield context.call_sub_orchestrator("Interpret", child, key))
        case "signal":
            context.signal_entity(entity, step["Operation"], number)
        case "call":
            return (yield context.call_entity(entity, step["Operation"], number))
        case "status":
            context.set_custom_status(f"status {number}" if step["Count"] else None)
        case "try":
            try:
                yield from run_steps(context, prefix, step["Steps"], notes)
            except Exception as error:
                return f"{type(error).__name__} {error}".splitlines()[0]
        case "continue":
            context.continue_as_new({"Prefix": prefix, "Steps": step["Steps"], "Notes": list(notes)})
        case kind:
            raise ValueError(f"{kind} {number}")
    return None
