"""The app for Python, with the real azure-functions-durable library, and its half of the bridge to the test host."""

import asyncio
import json
import sys
import traceback
from collections import Counter
from datetime import datetime, timedelta, timezone
from pathlib import Path

import azure.durable_functions as df
from azure.functions.durable_functions import ActivityTriggerConverter
from azure.functions.meta import Datum
from handler import undo_order
from interpreter import run_steps
from orders import run_order

DATE_LIKE = "2024-01-02T03:04:05.000Z"
MOMENT = timedelta(milliseconds=200)

app = df.DFApp()
attempts = Counter()


@app.function_name("Echo")
@app.activity_trigger(input_name="text")
def echo(text):
    return text


@app.function_name("Flaky")
@app.activity_trigger(input_name="step")
def flaky(step):
    attempts[step["key"]] += 1
    if attempts[step["key"]] <= step["number"]:
        raise TimeoutError("no answer from the bank")
    return attempts[step["key"]]


@app.function_name("Refuse")
@app.activity_trigger(input_name="message")
def refuse(message):
    raise ConnectionError(message)


class CardDeclined(Exception):
    pass


@app.function_name("Pay")
@app.activity_trigger(input_name="payout")
def pay(payout):
    account = Path(payout["account"])
    if account.with_name("outage").exists():
        raise ConnectionError("the bank is down")
    if account.name == "declined":
        raise CardDeclined("insufficient funds")
    if account.name == "two-lines":
        raise CardDeclined("the bank has answered 402:\ninsufficient funds")
    if account.name == "wrapped":
        raise RuntimeError("cannot pay") from CardDeclined("insufficient funds")
    with account.open("a") as file:
        file.write("paid\n")
    return "paid"


@app.function_name("Counter")
@app.entity_trigger(context_name="context")
def counter_entity(context):
    count = context.get_state(lambda: 0)
    if context.operation_name == "add":
        count += int(context.get_input())
        context.set_state(count)
    elif context.operation_name != "get":
        raise ValueError("the account is closed")
    context.set_result(count)


def catch(step):
    try:
        yield step
    except Exception as error:
        # The library appends the details to the reason, and "None" if there are none.
        reason, _, details = str(error).partition("\n")
        return [type(error).__name__, reason, "no details" if details.strip() in ("", "None") else "details"]
    return "no error"


def run(context, name, key):
    counter = df.EntityId("Counter", key)
    twice = df.RetryOptions(10, 2)
    if name == "activities":
        return (yield context.task_all([context.call_activity("Echo", it) for it in ("Grüße 🌍", DATE_LIKE, None)]))
    if name == "retries":
        attempt = yield context.call_activity_with_retry("Flaky", twice, {"key": key, "number": 1})
        never = context.call_activity_with_retry("Flaky", twice, {"key": "never", "number": 9})
        return [attempt, (yield from catch(never))]
    if name == "throws":
        yield context.call_activity("Echo", "before")
        raise ValueError("out of stock")
    if name == "flaky":
        first = yield context.call_activity("Flaky", {"key": key + "-first", "number": 0})
        return [first, (yield context.call_activity("Flaky", {"key": key, "number": 1}))]
    if name == "payout":
        try:
            return (yield context.call_activity("Pay", {"account": key}))
        except Exception:
            return "refused"
    if name == "pays":
        return (yield context.call_activity("Pay", {"account": key}))
    if name == "child-pays":
        return (yield context.task_all([context.call_sub_orchestrator("Scenario", {"scenario": "pays", "key": key})]))
    if name == "charges":
        for payment in (key, "1234", {"key": key, "amount": 5}):
            yield context.call_activity("Charge", payment)
        return (yield from run(context, "event", key))
    if name == "newer":
        return (yield context.call_activity("Insure", key))
    if name == "timers":
        due = context.current_utc_datetime + MOMENT
        late = context.create_timer(due + timedelta(days=2))
        yield context.task_any([context.create_timer(due), late])
        late.cancel()
        return context.current_utc_datetime >= due - timedelta(milliseconds=1)
    if name == "identity":
        identity = f"{context.new_guid()} {context.current_utc_datetime}"
        return {"isStable": (yield context.call_activity("Echo", identity)) == identity, "version": context.version}
    if name == "event":
        yield context.call_activity("Echo", "before")
        context.set_custom_status({"step": "waiting"})
        return (yield context.wait_for_external_event("Go"))
    if name == "children":
        result = yield context.call_sub_orchestrator("Scenario", {"scenario": "identity"})
        return [result, (yield from catch(context.call_sub_orchestrator("Scenario", {"scenario": "throws"})))]
    if name == "child-retry":
        return (yield context.call_sub_orchestrator_with_retry("Scenario", twice, {"scenario": "event"}, key))
    if name == "continue":
        while (count := (yield context.call_entity(counter, "get"))) < 4:
            yield context.create_timer(context.current_utc_datetime + MOMENT)
        return count
    if name == "entities":
        counter = df.EntityId("Counter", DATE_LIKE)
        context.signal_entity(counter, "add", 2)
        total = yield context.call_entity(counter, "add", 5)
        return [total, (yield from catch(context.call_entity(counter, "fail")))]
    if name == "http":
        response = yield context.call_http("GET", key)
        return f"{response['statusCode']} {response['content']}"
    if name == "traced":
        context.signal_entity(counter, "add", 1)
        yield context.call_entity(counter, "get")
        return (yield context.call_sub_orchestrator("Scenario", {"scenario": "timers"}))
    raise ValueError(f"there is no scenario {name}")


@app.function_name("Scenario")
@app.orchestration_trigger(context_name="context")
def scenario(context):
    given = context.get_input()
    name, key, number = given["scenario"], given.get("key") or "unused", given.get("number", 0)
    if name == "continue" and number < 4:
        # Three generations end in one turn, and the fourth in a later one.
        context.signal_entity(df.EntityId("Counter", key), "add", 1)
        if number == 3:
            yield context.call_activity("Echo", "between")
        context.continue_as_new({**given, "number": number + 1})
        return None
    result = yield from run(context, name, key)
    yield context.call_activity("Echo", "one more turn")
    return result


@app.function_name("Mirror")
@app.orchestration_trigger(context_name="context")
def mirror(context):
    return {"input": context.get_input()}


@app.function_name("Interpret")
@app.orchestration_trigger(context_name="context")
def interpret(context):
    given = context.get_input()
    return (yield from run_steps(context, given["Prefix"], given["Steps"], given["Notes"]))


@app.function_name("Order")
@app.orchestration_trigger(context_name="context")
def order(context):
    return (yield from run_order(context, df.RetryOptions(10, 2)))


@app.function_name("Refund")
@app.orchestration_trigger(context_name="context")
def refund(context):
    yield context.call_activity("Book", {"order": context.get_input()["instanceId"], "action": "refund"})


app.function_name("UndoOrder")(app.orchestration_trigger(context_name="context")(undo_order))


async def run_client(binding):
    client = df.DurableOrchestrationClient(binding)
    begin = datetime.now(timezone.utc) - timedelta(seconds=1)
    for instance in ("client-done", "client-stopped"):
        await client.start_new("Scenario", instance, {"scenario": "event"})
    await client.raise_event("client-done", "Go", "now")
    await client.terminate("client-stopped", "enough")
    counter = df.EntityId("Counter", "client")
    await client.signal_entity(counter, "add", 3)

    terminated = [df.OrchestrationRuntimeStatus.Terminated]
    while (
        not (await client.get_status("client-done")).output
        or not (await client.read_entity_state(counter)).entity_exists
        or not (listed := await client.get_status_by(created_time_from=begin, runtime_status=terminated))
    ):
        await asyncio.sleep(0.1)
    purged = await client.purge_instance_history_by(created_time_from=begin, runtime_status=terminated)
    return json.dumps({
        "listed": [it.instance_id for it in listed],
        "purged": purged.instances_deleted,
        "kept": (await client.get_status("client-done")).output,
        "counter": (await client.read_entity_state(counter)).entity_state,
    })


FUNCTIONS = {function.get_function_name(): function for function in app.get_functions()}


async def invoke(name, payload):
    """Orchestrators and entities take and return JSON text. Activities need the converter of the language worker."""
    handler = FUNCTIONS[name].get_user_function()
    if FUNCTIONS[name].get_trigger().type != "activityTrigger":
        return handler(payload)
    value = ActivityTriggerConverter.decode(Datum(payload, "string"), trigger_metadata={})
    return ActivityTriggerConverter.encode(handler(value), expected_type=None).value


async def serve(call, invoke):
    name, payload = call["name"], call["payload"]
    try:
        answer = {"result": await (run_client(payload) if name == "Client" else invoke(name, payload))}
    except Exception as error:
        answer = {"error": f"{type(error).__name__}: {error}", "stack": "".join(traceback.format_tb(error.__traceback__))}
    print(json.dumps({"id": call["id"], **answer}), flush=True)


async def main(invoke):
    async with asyncio.TaskGroup() as calls:
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            calls.create_task(serve(json.loads(line), invoke))


if __name__ == "__main__":
    asyncio.run(main(invoke))
