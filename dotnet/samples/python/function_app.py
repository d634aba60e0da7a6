from collections.abc import Generator
from typing import Any

import azure.durable_functions as df
import azure.functions as func

app = df.DFApp()


# The answer contains the key of the management API. Use AuthLevel.FUNCTION before others can reach the app.
@app.route(route="greet/{name}", methods=["POST"], auth_level=func.AuthLevel.ANONYMOUS)
@app.durable_client_input(client_name="client")
async def start(req: func.HttpRequest, client: df.DurableOrchestrationClient) -> func.HttpResponse:
    instance_id = await client.start_new("greet", client_input=req.route_params["name"])
    return client.create_check_status_response(req, instance_id)


@app.orchestration_trigger(context_name="context")
def greet(context: df.DurableOrchestrationContext) -> Generator[Any, str, str]:
    return (yield context.call_activity("say_hello", context.get_input()))


@app.activity_trigger(input_name="name")
def say_hello(name: str) -> str:
    return f"Hello, {name}!"
