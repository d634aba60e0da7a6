"""The agent of the Microsoft Agent Framework, and its client."""

import re
import signal
import subprocess
from time import monotonic

import pytest
import requests

from tests.tools.agents.rig import HTTP, Rig, python
from tests.tools.agents.services import mail, page, read
from tests.tools.examples.processes import ENVIRONMENT, WAIT_SECONDS, until

ENTITY = "@dafx-assistant@ann"


@pytest.fixture
def assistant(rig: Rig) -> None:
    rig.deploy(python("examples.agents.assistant"))


class Caller:
    """A process that asks questions in the conversation `ann`."""

    def __init__(self, rig: Rig, *questions: str) -> None:
        file = rig.directory / "questions"
        file.write_text("\n".join(questions))
        self.output, self.log = rig.directory / "answers", rig.directory / "caller.log"
        with file.open() as lines, self.output.open("w") as output, self.log.open("w") as log:
            command = [*python("examples.agents.ask"), "ann"]
            self.child = subprocess.Popen(command, env=ENVIRONMENT | rig.variables, stdin=lines, stdout=output, stderr=log)
        rig.cleanup.enter_context(self.child)
        rig.cleanup.callback(self.child.kill)

    def answers(self) -> list[str]:
        assert self.child.wait(WAIT_SECONDS) == 0, self.log.read_text()
        return self.output.read_text().splitlines()

    def error(self) -> str:
        assert self.child.wait(WAIT_SECONDS) != 0, self.output.read_text()
        return self.log.read_text().splitlines()[-1]


def polls() -> int:
    metrics = requests.get(f"http://{HTTP}/metrics", timeout=WAIT_SECONDS).text
    return sum(map(int, re.findall(r'durahub_request_duration_seconds_count\{.*rpc="GetEntity".*\} (\d+)', metrics)))


@pytest.mark.usefixtures("assistant")
def test_long_conversation_is_complete_until_the_server_refuses_it(rig: Rig) -> None:
    questions = [f"Question {number}: ".ljust(500_000, "x") for number in range(8)]
    assert Caller(rig, *questions[:7]).answers() == [f"{2 * turn + 1} messages" for turn in range(7)]
    assert rig.model.last_texts("user") == questions[:7]

    Caller(rig, questions[7])
    until("the entity shows the failure", lambda: "entityState: takes" in rig.run(f"entity get {ENTITY}"))
    assert Caller(rig, "Still there?").answers() == ["15 messages"]


@pytest.mark.usefixtures("assistant")
def test_slow_answer_reaches_a_caller_that_reads_it_late(rig: Rig) -> None:
    rig.model.hold_step(0)
    caller = Caller(rig, "Why?")
    rig.model.await_held()
    until("the caller polls more often than by default", lambda: polls() > 31 or caller.child.poll() is not None)
    caller.child.send_signal(signal.SIGSTOP)
    rig.model.release()
    until("the answer is stored", lambda: "1 messages" in str(rig.read(f"/entities/{ENTITY}?values=true")))
    # The framework measures the age of an answer with the real clock.
    stored = monotonic()
    until("the answer would expire by default", lambda: monotonic() > stored + 60)
    caller.child.send_signal(signal.SIGCONT)
    assert caller.answers() == ["1 messages"]
    assert rig.model.steps() == [0]


@pytest.mark.usefixtures("assistant")
@pytest.mark.parametrize("victim", ["server", "worker"])
def test_kill_repeats_only_the_open_question(rig: Rig, victim: str) -> None:
    rig.model.script = [read(1)]
    rig.model.holds = lambda request: len(request.body["messages"]) == 7
    caller = Caller(rig, "Why?", "How?")
    rig.model.await_held()
    rig.kill_and_restart(victim)
    rig.model.await_held(2)
    rig.model.release()
    assert caller.answers() == ["3 messages", "7 messages"]
    assert rig.model.last_texts("user") == ["Why?", "How?"]
    assert rig.model.last_texts("tool") == [page(1)] * 2
    # One operation of the entity is the whole answer, so its tool runs again.
    assert rig.tools.calls() == [read(1)] * 3


@pytest.mark.usefixtures("assistant")
def test_retries_of_the_client_outlast_an_outage_of_the_model(rig: Rig) -> None:
    rig.model.script = [read(1)]
    rig.model.hold_step(1)
    caller = Caller(rig, "Why?")
    rig.model.await_held()
    rig.model.error = 503
    rig.model.release()
    # By default, the client gives up after two retries.
    rig.model.await_further_requests(4)
    rig.model.error = None
    assert caller.answers() == ["3 messages"]
    assert rig.tools.calls() == [read(1)]


def begin_long_outage(rig: Rig) -> None:
    """The header lets the client use up its retries quickly."""
    rig.model.error, rig.model.error_headers = 503, {"Retry-After-Ms": "1"}


@pytest.mark.usefixtures("assistant")
def test_conversation_continues_after_a_longer_outage(rig: Rig) -> None:
    assert Caller(rig, "Why?").answers() == ["1 messages"]
    begin_long_outage(rig)
    assert "scripted error 503" in Caller(rig, "How?").error()
    rig.model.error = None
    assert Caller(rig, "How, again?").answers() == ["3 messages"]
    assert rig.model.last_texts("user") == ["Why?", "How, again?"]


def test_workflow_continues_after_a_longer_outage(rig: Rig) -> None:
    begin_long_outage(rig)
    rig.deploy(python("tests.tools.agents.workflow_worker"))
    assert rig.end().startswith("failed")
    rig.model.error = None
    rig.run("entity delete @dafx-report-assistant@run-1 --yes")
    rig.run("instance reset run-1 --to 1 --yes")
    assert "1 messages" in str(rig.end())
    assert rig.tools.calls() == [mail("Why?")]
