"""The agent of Pydantic AI."""

import pytest

from tests.tools.agents.rig import Rig, python
from tests.tools.agents.services import page, read
from tests.tools.examples.processes import until


@pytest.fixture(autouse=True)
def programs(rig: Rig) -> None:
    rig.deploy(python("examples.agents.reader"))


def test_hundred_tool_calls_fit_into_the_default_limits(rig: Rig) -> None:
    rig.model.script = [read(number) for number in range(100)]
    rig.start("research")
    # Each step has its own guard against a hang, because the replays of the library take minutes in all.
    for step in range(101):
        until(f"step {step} begins", lambda: len(rig.model.requests) > step or rig.status() == "failed")
    assert rig.end() == "201 messages"
    assert rig.tools.calls() == rig.model.script
    assert rig.model.steps() == list(range(101))
    assert rig.model.last_texts("tool") == [page(number) for number in range(100)]


def test_rate_limit_applies_to_the_activity_of_the_library(rig: Rig) -> None:
    rig.assert_two_calls_per_second("research", "reader__model.*")


def hold_second_step(rig: Rig) -> None:
    rig.model.script = [read(1), read(2)]
    rig.model.hold_step(1)
    rig.start("research")
    rig.model.await_held()


def assert_completes_without_a_repeated_tool(rig: Rig) -> None:
    assert rig.end() == "5 messages"
    assert rig.tools.calls() == [read(1), read(2)]
    assert rig.model.last_texts("tool") == [page(1), page(2)]


@pytest.mark.parametrize("victim", ["server", "worker"])
def test_kill_during_a_call_of_the_model_repeats_no_tool(rig: Rig, victim: str) -> None:
    hold_second_step(rig)
    rig.kill_and_restart(victim)
    rig.model.await_held(2)
    rig.model.release()
    assert_completes_without_a_repeated_tool(rig)
    assert rig.model.steps() == [0, 1, 1, 2]


def test_interrupted_tool_keeps_its_key(rig: Rig) -> None:
    rig.model.script = [read(1), read(1)]
    rig.tools.holds = lambda _: True
    rig.start("research")
    rig.tools.await_held()
    rig.kill_and_restart("worker")
    rig.tools.await_held(2)
    rig.tools.release()
    assert rig.end() == "5 messages"
    assert rig.tools.effects() == rig.model.script


def fail_second_step(rig: Rig, status: int) -> None:
    hold_second_step(rig)
    rig.model.error, rig.model.error_headers = status, {"Retry-After": "1"}
    rig.model.release()


def test_retries_outlast_an_outage_of_the_model(rig: Rig) -> None:
    fail_second_step(rig, 503)
    rig.model.await_further_requests(1)
    rig.model.error = 429
    rig.model.await_further_requests(2)
    rig.model.error = None
    rig.run("hub resend default --activity reader__model.request")
    assert_completes_without_a_repeated_tool(rig)


@pytest.mark.skips_time
def test_repair_continues_after_a_longer_outage(rig: Rig) -> None:
    fail_second_step(rig, 503)
    rig.outlast_retries("25h")
    assert rig.end().startswith("failed")
    rig.model.error = None
    rig.run("instance repair run-1")
    assert_completes_without_a_repeated_tool(rig)


@pytest.mark.parametrize("status", [400, 401])
def test_reset_continues_after_a_refused_request(rig: Rig, status: int) -> None:
    fail_second_step(rig, status)
    assert f"scripted error {status}" in rig.end()
    assert rig.model.steps() == [0, 1]
    rig.model.error = None
    rig.run("instance reset run-1 --to reader__model.request --yes")
    assert_completes_without_a_repeated_tool(rig)
