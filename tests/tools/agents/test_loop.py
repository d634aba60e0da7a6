"""The tool loop without a framework, in Python and TypeScript. The tests use the web handlers as the page does."""

import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.tools.agents.rig import EXAMPLES, SDKS, WEB, Rig, python
from tests.tools.agents.services import mail, page, read
from tests.tools.examples.processes import ENVIRONMENT, WAIT_SECONDS, until

NOT_APPROVED = "The user has not approved this mail."


@pytest.fixture(scope="session", params=["python", "typescript"])
def worker_command(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    if request.param == "python":
        return python("examples.agents.loop")
    directory = tmp_path_factory.mktemp("typescript")
    for file in [*EXAMPLES.glob("*.json"), EXAMPLES / "loop.ts"]:
        shutil.copy(file, directory)
    (directory / "node_modules").symlink_to(SDKS / "javascript/node_modules")
    subprocess.run([directory / "node_modules/.bin/tsc"], cwd=directory, check=True)
    return ["node", str(directory / "dist/loop.js")]


@pytest.fixture(autouse=True)
def programs(rig: Rig, worker_command: list[str]) -> None:
    web = rig.spawn("web", python("examples.agents.web"), f"http://{WEB}")
    rig.deploy(worker_command)
    web.wait_until_ready()


def send(method: str, path: str, body: Any = None) -> Any:
    response = requests.request(method, f"http://{WEB}/runs/{path}", json=body, timeout=WAIT_SECONDS)
    response.raise_for_status()
    return response.json() if response.content else None


def start(run: int = 1) -> None:
    send("PUT", str(run), {"question": "Why?"})


def await_approval(text: str) -> str:
    """Returns the path of the approval for this mail."""

    def key() -> str | None:
        progress = send("GET", "1/progress")
        return progress.get("approval") if progress and text in progress["text"] else None

    return f"1/approvals/{until('the page can show the mail', key)}"


def test_each_mail_needs_its_own_approval(rig: Rig) -> None:
    rig.model.script = [read(1), mail("first"), mail("second")]
    start()
    first = await_approval("first")
    assert rig.tools.calls() == [read(1)]
    send("PUT", first, {"approved": True})
    second = await_approval("second")
    send("PUT", first, {"approved": True})
    send("PUT", second, {"approved": False})
    assert rig.end() == "7 messages"
    assert rig.tools.calls() == [read(1), mail("first")]
    assert rig.model.last_texts("tool") == [page(1), "sent", NOT_APPROVED]
    assert send("GET", "1/progress") == {"text": "7 messages"}

    # Neither a repeated start nor a late stop changes the run.
    start()
    send("DELETE", "1")
    assert rig.end() == "7 messages"
    assert rig.model.steps() == [0, 1, 2, 3]


@pytest.mark.skips_time
def test_approval_expires(rig: Rig) -> None:
    rig.model.script = [mail("first")]
    start()
    await_approval("first")
    rig.run("time advance 25h")
    assert rig.end() == "3 messages"
    assert rig.model.last_texts("tool") == [NOT_APPROVED]
    assert rig.tools.calls() == []


def test_stop_does_not_wait_for_the_model(rig: Rig) -> None:
    rig.model.script = [read(1), read(2)]
    rig.model.hold_step(1)
    start()
    rig.model.await_held()
    assert send("GET", "1/progress") == {"text": "Step 2: asking the model"}
    send("DELETE", "1")
    assert rig.end().startswith("terminated")

    # A later run gives the late reply time to cause a wrong call of a tool.
    rig.model.release()
    start(2)
    assert rig.end("run-2") == "5 messages"
    assert rig.tools.calls() == [read(1), read(1), read(2)]


def test_rate_limit_holds_for_all_runs_together(rig: Rig) -> None:
    rig.assert_two_calls_per_second("agent", "ask_model")


@pytest.mark.parametrize("victim", ["server", "worker"])
def test_kill_during_a_call_of_the_model_repeats_no_tool(rig: Rig, victim: str) -> None:
    rig.model.script = [read(1), read(2)]
    rig.model.hold_step(1)
    start()
    rig.model.await_held()
    rig.kill_and_restart(victim)
    rig.model.await_held(2)
    rig.model.release()
    assert rig.end() == "5 messages"
    assert rig.tools.calls() == [read(1), read(2)]
    assert rig.model.steps() == [0, 1, 1, 2]
    assert rig.model.last_texts("tool") == [page(1), page(2)]


@pytest.mark.parametrize("victim", ["server", "worker"])
def test_approved_mail_keeps_its_key_after_a_kill(rig: Rig, victim: str) -> None:
    rig.model.script = [mail("first")]
    rig.tools.holds = lambda _: True
    start()
    send("PUT", await_approval("first"), {"approved": True})
    rig.tools.await_held()
    rig.kill_and_restart(victim)
    rig.tools.await_held(2)
    rig.tools.release()
    assert rig.end() == "3 messages"
    assert rig.tools.effects() == [mail("first")]
    assert rig.model.steps() == [0, 1]


def fail_second_step(rig: Rig, status: int) -> None:
    rig.model.script = [read(1), read(2)]
    rig.model.hold_step(1)
    start()
    rig.model.await_held()
    rig.model.error = status
    rig.model.release()


def test_retries_outlast_an_outage_of_the_model(rig: Rig) -> None:
    fail_second_step(rig, 503)
    rig.model.await_further_requests(1)
    rig.model.error = 429
    rig.model.await_further_requests(2)
    rig.model.error = None
    rig.run("hub resend default --activity ask_model")
    assert rig.end() == "5 messages"
    assert rig.tools.calls() == [read(1), read(2)]


@pytest.mark.skips_time
def test_repair_continues_after_a_longer_outage(rig: Rig) -> None:
    fail_second_step(rig, 503)
    rig.outlast_retries("25h")
    assert rig.end().startswith("failed")
    rig.model.error = None
    rig.run("instance repair run-1")
    assert rig.end() == "5 messages"
    assert rig.tools.calls() == [read(1), read(2)]


def test_refused_request_is_not_retried(rig: Rig) -> None:
    fail_second_step(rig, 400)
    assert "scripted error 400" in rig.end()
    assert rig.model.steps() == [0, 1]


@pytest.mark.skips_time
def test_model_hears_of_a_failed_and_an_unknown_tool(rig: Rig) -> None:
    rig.model.script = [("invented", {}), read(1)]
    rig.tools.error = 503
    start()
    rig.outlast_retries("2m")
    assert rig.end() == "5 messages"
    assert rig.model.last_texts("tool") == ["There is no such tool.", "The tool has failed, and may have had an effect."]
    assert rig.tools.effects() == [read(1)]


def test_page_shows_progress_and_has_working_buttons(rig: Rig) -> None:
    rig.model.script = [read(1), mail("<b>first</b>"), mail("second")]
    rig.model.hold_step(3)
    command = ["node", str(Path(__file__).with_name("page.mjs")), f"http://{WEB}"]
    subprocess.run(command, env=ENVIRONMENT | {"TEST_TOOLS": str(SDKS)}, check=True, timeout=WAIT_SECONDS)
    assert rig.status() == "terminated"
    assert rig.tools.calls() == [read(1), mail("<b>first</b>")]
