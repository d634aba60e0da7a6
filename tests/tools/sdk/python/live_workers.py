"""Work of a healthy worker runs once, and one bad item fails alone. `tests/tools/sdk/live_workers.rs` runs this program.

The arguments are the name of a function, the endpoint of an ephemeral server, and the program `durahub`.
"""

import subprocess
import sys
import threading

from durabletask import task
from durabletask.client import OrchestrationStatus
from durabletask.entities import EntityInstanceId
from support import Hub, equal, finish, until

hub = Hub(sys.argv[2], "default")
client = hub.client()


def outlast_entity_lease():
    """Moves the clock of the server beyond the default lease of five minutes."""
    subprocess.run([sys.argv[3], "time", "advance", "6m", "--endpoint", sys.argv[2]], check=True)


def rolling_update():
    runs = []
    may_end = threading.Event()

    def charge(_, number):
        runs.append(number)
        may_end.wait(60)

    def order(ctx, _):
        yield task.when_all([ctx.call_activity(charge, input=number) for number in range(5)])

    with hub.worker([order], [charge]) as old:
        instance = client.schedule_new_orchestration(order)
        until("all activities run", lambda: len(runs) == 5)
        with hub.worker([order], [charge]):
            threading.Timer(2, may_end.set).start()
            old.stop()
            finish(client, instance)
    equal(sorted(runs), list(range(5)), "runs")


def slow_entity():
    runs, agent_id = [], EntityInstanceId("agent", "a")

    def agent(ctx, _):
        runs.append(ctx.operation)
        outlast_entity_lease()
        ctx.set_state(ctx.get_state(int, 0) + 1)

    for operation in "abc":
        client.signal_entity(agent_id, operation)
    with hub.worker(entities=[agent]):
        until("all operations count", lambda: (it := client.get_entity(agent_id)) and it.get_typed_state(int) == 3)
    equal(runs, list("abc"), "runs")


def large_entity_result():
    account_id = EntityInstanceId("account", "a")

    def account(ctx, _):
        if ctx.operation == "deposit":
            ctx.set_state(ctx.get_state(int, 0) + 1)
        return "x" * 5_000_000 if ctx.operation == "statement" else ctx.get_state(int, 0)

    def ask(ctx, operation):
        for _ in range(20):
            ctx.signal_entity(account_id, "deposit")
        return (yield ctx.call_entity(account_id, operation))

    with hub.worker([ask], entities=[account]):
        failed = finish(client, client.schedule_new_orchestration(ask, input="statement"), OrchestrationStatus.FAILED)
        assert "limits.max_payload_bytes" in failed.failure_details.message, failed.failure_details
        equal(finish(client, client.schedule_new_orchestration(ask, input="balance")).serialized_output, "40", "sum")


def oversized_turn():
    runs, may_end = [], threading.Event()

    def slow(_, __):
        runs.append(1)
        may_end.wait(60)

    def bystander(ctx, _):
        yield ctx.call_activity(slow)

    def split(ctx, _):
        yield task.when_all([ctx.call_activity("part", input="x" * 900_000) for _ in range(12)])

    with hub.worker([bystander, split], [slow]):
        other = client.schedule_new_orchestration(bystander)
        until("the activity runs", lambda: runs)
        failed = finish(client, client.schedule_new_orchestration(split), OrchestrationStatus.FAILED)
        assert "limits.max_message_bytes" in failed.failure_details.message, failed.failure_details
        may_end.set()
        finish(client, other)
    equal(runs, [1], "runs")


def durable_agent(questions, think=lambda: None):
    """Asks a model that calls `think` before an answer. The answer counts the messages, and repeats the question."""
    from agent_framework import Agent, BaseChatClient, ChatResponse, ChatResponseUpdate, Content, ResponseStream
    from agent_framework_durabletask import DurableAIAgentClient, DurableAIAgentWorker

    calls = []

    class ScriptedChat(BaseChatClient):
        def _inner_get_response(self, *, messages, stream, **_):
            assert stream, "the durable agent asks for a stream"
            return ResponseStream(self.answer(messages), finalizer=ChatResponse.from_updates)

        async def answer(self, messages):
            calls.append(messages[-1].text)
            think()
            text = f"{len(messages)} messages, {messages[-1].text}"
            yield ChatResponseUpdate(role="assistant", contents=[Content.from_text(text)])

    def add_agent(worker):
        # With a budget, the framework deletes old messages. By default, the budget is 1 MiB.
        agents = DurableAIAgentWorker(worker, deployment_mode="isolated_v2", max_state_bytes=None)
        agents.add_agent(Agent(ScriptedChat(), name="helper"))

    with hub.worker(configure=add_agent):
        agent = DurableAIAgentClient(client, max_poll_retries=300).get_agent("helper")
        session = agent.create_session()
        answers = [agent.run(question, session=session).text for question in questions]
    equal(answers, [f"{2 * turn + 1} messages, {question}" for turn, question in enumerate(questions)], "answers")
    equal(calls, questions, "calls of the model")


def slow_agent():
    """Each answer takes longer than the entity lease."""
    durable_agent(list("abcd"), think=outlast_entity_lease)


def large_conversation():
    """The first question and its answer make the state larger than a payload."""
    durable_agent(["x" * 550_000, "b"])


globals()[sys.argv[1]]()
