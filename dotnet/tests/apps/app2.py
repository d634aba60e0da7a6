"""The app for the library 2.0 for Python.

It runs the functions of app.py through the library's interface for 1.x code, and adds those that need the new interface.
"""

import asyncio
import inspect
from datetime import timedelta

import app as older
import azure.durable_functions as df
import handler
from azure.functions import get_binding_registry
from azure.functions.meta import Datum
from durabletask.entities import DurableEntity, EntityInstanceId
from durabletask.task import when_any

app = df.DFApp()

# The manual tells the users of 2.0 to make this change.
handler.input_of = lambda step: step["input"]


@app.function_name("Counter")
@app.entity_trigger(context_name="context")
class Counter(DurableEntity):
    def get(self):
        return self.get_state(int, 0)

    def add(self, amount):
        self.set_state(self.get() + amount)
        return self.get()

    def fail(self):
        raise ValueError("the account is closed")

    def forward(self, key):
        self.signal_entity(EntityInstanceId("Counter", key), "add", 3)

    def start(self, instance):
        self.schedule_new_orchestration("Scenario", {"scenario": "identity"}, instance)


def call_http(context, method, url):
    """Only the interface for 1.x code has this call."""
    return df.DurableOrchestrationContext(context).call_http(method, url)


def http(context, given):
    response = yield call_http(context, "GET", given["key"])
    return f"{response.status_code} {response.content}"


def http_race(context, given):
    payment = call_http(context, "POST", given["key"])
    deadline = context.create_timer(timedelta(minutes=10))
    winner = yield when_any([payment, deadline])
    return "paid" if winner is payment and not payment.is_failed else "given up"


def http_rounds(context, given):
    yield call_http(context, "GET", given["key"])
    if given["number"] > 1:
        context.continue_as_new({**given, "number": given["number"] - 1})
    return "last round"


def signals(context, given):
    counter, other = (EntityInstanceId("Counter", given["key"] + it) for it in ("", "-other"))
    context.signal_entity(other, "add", 4, signal_time=context.current_utc_datetime + older.MOMENT)
    yield context.call_entity(counter, "forward", other.key)
    yield context.call_entity(counter, "start", given["key"] + "-started")
    while (count := (yield context.call_entity(other, "get"))) < 7:
        yield context.create_timer(older.MOMENT)
    return count


def locks(context, given):
    source, target = (EntityInstanceId("Counter", given["key"] + it) for it in ("", "-other"))
    for _ in range(2):
        with (yield context.lock_entities([source, target])):
            balances = [(yield context.call_entity(source, "add", -10)), (yield context.call_entity(target, "add", 10))]
    return balances


def bug(context, given):
    yield context.call_activity("Echo", input="before")
    return given["rate"]


SCENARIOS = {"http": http, "http-race": http_race, "http-rounds": http_rounds, "signals": signals, "locks": locks, "bug": bug}


@app.function_name("Scenario")
@app.orchestration_trigger(context_name="context")
def scenario(context, given):
    if given["scenario"] in SCENARIOS:
        return (yield from SCENARIOS[given["scenario"]](context, given))
    shared = older.FUNCTIONS["Scenario"].get_user_function().orchestrator_function
    return (yield from shared(df.DurableOrchestrationContext(context, given)))


FUNCTIONS = older.FUNCTIONS | {function.get_function_name(): function for function in app.get_functions()}


async def invoke(name, payload):
    """Calls a function as the language worker does: with the library's converters, and in a thread unless it is async."""
    function = FUNCTIONS[name].get_user_function()
    converter = get_binding_registry().get(FUNCTIONS[name].get_trigger().type)
    value = converter.decode(Datum(payload, "string"), trigger_metadata={})
    result = await (function(value) if inspect.iscoroutinefunction(function) else asyncio.to_thread(function, value))
    return converter.encode(result, expected_type=None).value


asyncio.run(older.main(invoke))
