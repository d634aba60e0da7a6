"""The Python package as a user has it. check.py runs these tests beside the installed wheel."""

import logging
import socket
import subprocess
import sys
import threading
import time
from datetime import datetime, timedelta, timezone
from unittest.mock import Mock
from urllib.parse import urlsplit
from urllib.request import urlopen

import grpc
import pytest
from durabletask import task
from durabletask.azuremanaged.client import DurableTaskSchedulerClient
from durabletask.client import OrchestrationStatus
from durabletask.entities import DurableEntity, EntityInstanceId
from durahub import DurahubError, Server

pytest_plugins = ["pytester"]


def double(ctx, number):
    return 2 * number


class Counter(DurableEntity):
    def add(self, amount):
        self.set_state(self.get_state(int, 0) + amount)
        return self.get_state(int)


def count_tomorrow(ctx, number):
    yield ctx.create_timer(timedelta(days=1))
    doubled = yield ctx.call_activity(double, input=number)
    return (yield ctx.call_entity(EntityInstanceId("counter", "one"), "add", doubled))


def is_listening(endpoint):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", urlsplit(endpoint).port)) == 0


@pytest.mark.parametrize("attempt", [1, 2])
def test_each_test_has_an_empty_task_hub_and_its_own_clock(durahub, attempt):
    assert abs(durahub.now() - datetime.now(timezone.utc)) < timedelta(minutes=1)
    durahub.worker(orchestrators=[count_tomorrow], activities=[double], entities=[Counter])
    client = durahub.client()
    assert client.get_orchestration_state("same") is None
    client.schedule_new_orchestration(count_tomorrow, input=21, instance_id="same")
    client.wait_for_orchestration_start("same", timeout=30)
    durahub.advance(timedelta(hours=23))
    assert client.get_orchestration_state("same").runtime_status == OrchestrationStatus.RUNNING
    assert durahub.advance("2h") - datetime.now(timezone.utc) > timedelta(hours=24)
    assert client.wait_for_orchestration_completion("same", timeout=30).get_output() == 42


@pytest.mark.durahub(task_hubs=["outer"], max_payload_bytes="64KiB")
class TestMarkers:
    @pytest.mark.durahub(task_hubs=["orders", "other"])
    def test_markers_add_up_and_the_nearest_wins(self, durahub):
        assert durahub.connection_string == f"Endpoint={durahub.endpoint};TaskHub=orders;Authentication=None"
        with DurableTaskSchedulerClient(**durahub.connection) as client:
            client.schedule_new_orchestration("any", instance_id="in-orders")
            with pytest.raises(Exception, match="max_payload_bytes"):
                client.schedule_new_orchestration("any", input="x" * 100_000)
        assert "in-orders" in durahub.run("instance", "list")
        assert urlopen(durahub.dashboard).status == 200


def test_a_server_applies_the_file_of_its_task_hub(tmp_path):
    file = tmp_path / "my hub.toml"
    file.write_text("task_hub = 'shop'\norchestrations.approval.deadline = '1h'")
    with Server(settings={"apply": file}, skip_time="while_waiting") as server:
        server.worker(orchestrators=[approval])
        client = server.client()
        state = client.wait_for_orchestration_completion(client.schedule_new_orchestration(approval), timeout=30)
        assert (server.task_hub, state.runtime_status.name) == ("shop", "TERMINATED")


@pytest.fixture
def file_with_a_schedule(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "hub.toml").write_text("schedules.hourly = { every = '1h', start = 'report' }")


@pytest.mark.durahub(apply="hub.toml", pause_schedules=True)
def test_a_paused_schedule_runs_only_after_a_resume(file_with_a_schedule, durahub):
    durahub.advance("2h")
    assert "hourly-" not in durahub.run("instance", "list")
    durahub.run("schedule", "resume", "hourly")
    durahub.worker(orchestrators={"report": lambda ctx, _: None})
    durahub.advance("2h")
    assert "hourly-" in durahub.run("instance", "list")


def approval(ctx, _):
    approved = ctx.wait_for_external_event("approved")
    first = yield task.when_any([approved, ctx.create_timer(timedelta(days=3))])
    return (yield ctx.call_activity("bill", input=first is approved))


@pytest.mark.durahub(skip_time="while_waiting")
def test_a_map_names_mocks_and_time_moves_only_during_a_wait(durahub):
    with pytest.raises(TypeError, match="pass a map"):
        durahub.worker(activities=[Mock()])
    durahub.worker(orchestrators={"order": approval}, activities={"bill": Mock(side_effect=lambda _, it: it)})
    client = durahub.client()
    for is_approved in [True, False]:
        instance = client.schedule_new_orchestration("order")
        client.wait_for_orchestration_start(instance, timeout=30)
        time.sleep(0.5)
        if is_approved:
            client.raise_orchestration_event(instance, "approved")
        assert client.wait_for_orchestration_completion(instance, timeout=30).get_output() is is_approved


def test_advance_warns_if_work_still_runs(durahub):
    has_begun, may_end = threading.Event(), threading.Event()
    durahub.worker(orchestrators=[approval], activities={"bill": lambda *_: (has_begun.set(), may_end.wait())})
    client = durahub.client()
    client.raise_orchestration_event(client.schedule_new_orchestration(approval), "approved")
    assert has_begun.wait(30)
    try:
        with pytest.warns(UserWarning, match="work was still running"):
            durahub.advance("2d")
    finally:
        may_end.set()


def family(ctx, plan):
    return (yield ctx.call_sub_orchestrator("price", input=plan))


def start_pricing(server, prices):
    server.run("hub", "set", server.task_hub, "--hold-on=bugs")
    server.worker(orchestrators={"family": family, "price": lambda ctx, plan: prices[plan]})
    return server.client()


@pytest.mark.durahub(skip_time="while_waiting")
@pytest.mark.parametrize("orchestrator", ["price", "family"])
def test_a_wait_fails_while_the_instance_or_its_child_is_held(durahub, orchestrator):
    prices = {}
    client = start_pricing(durahub, prices)
    instance = client.schedule_new_orchestration(orchestrator, input="gold")
    with pytest.raises(grpc.RpcError, match="(?s)KeyError.*'gold'.*test_plugin.py") as error:
        client.wait_for_orchestration_completion(instance, timeout=30)
    assert error.value.code() == grpc.StatusCode.FAILED_PRECONDITION

    prices["gold"] = 30
    assert client.wait_for_orchestration_completion(instance, timeout=30).get_output() == 30


@pytest.mark.parametrize("setting", ["fail_waits_on_hold", "ephemeral"])
def test_a_wait_outlasts_a_hold_if_a_setting_is_off(setting, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with Server(settings={setting: False}) as server:
        client = start_pricing(server, {})
        instance = client.schedule_new_orchestration("price", input="gold")
        with pytest.raises(TimeoutError):
            client.wait_for_orchestration_completion(instance, timeout=1)


def test_variables_for_another_server_have_no_effect(monkeypatch):
    monkeypatch.setenv("DURAHUB_CONFIG", "missing.toml")
    monkeypatch.setenv("DURAHUB_TOKEN_FILE", "missing.txt")
    monkeypatch.setenv("DTS_TASK_HUB_NAMES", "other")
    with Server() as server:
        assert server.task_hub == "default" and "default" in server.run("hub", "list")


def test_stop_ends_the_worker_and_the_server(caplog):
    caplog.set_level(logging.INFO)
    with Server() as server:
        endpoint = server.endpoint
        server.worker(activities=[double], logger=logging.getLogger("worker"))
        server.advance("1s")
        assert is_listening(endpoint)
    assert not is_listening(endpoint)
    assert "Worker shutdown completed" in caplog.text and "the clock has moved" in server.log
    with pytest.raises(DurahubError, match="not running"):
        server.client()


def test_mistakes_are_explained(durahub):
    with pytest.raises(DurahubError, match="(?s)did not start.*--partitions"):
        Server(settings={"partitons": 1}).start()
    with pytest.raises(DurahubError, match="already running"):
        durahub.start()
    with pytest.raises(DurahubError, match="(?s)code 2.*soon"):
        durahub.advance("soon")
    with pytest.raises(ValueError, match="0 or more"):
        durahub.advance(timedelta(days=-1))


def test_the_server_ends_if_the_test_process_is_killed():
    program = "import durahub\nwith durahub.Server() as server:\n print(server.endpoint, flush=True)\n input()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as test:
        endpoint = test.stdout.readline().strip()
        assert is_listening(endpoint)
        test.kill()
    deadline = time.monotonic() + 30
    while is_listening(endpoint):
        assert time.monotonic() < deadline, "the server still runs"
        time.sleep(0.05)


def test_the_report_of_a_failed_test_has_the_instances_and_the_log(pytester):
    pytester.makepyfile("""
        def test_fails(durahub):
            durahub.run("instance", "start", "forgotten")
            durahub.advance("1s")
            assert False
    """)
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*durahub instances*", "*forgotten*", "*worker*", "*durahub log*", "*the clock has moved*"])


def test_endless_retries_skip_their_pauses_and_the_report_names_the_error(pytester):
    pytester.makefile(".toml", hub="activities.pay.retry_for = 'forever'")
    pytester.makepyfile("""
        import threading
        import pytest

        attempts = threading.Semaphore(0)

        def pay(ctx, _):
            attempts.release()
            raise ConnectionError("the bank is down")

        def payout(ctx, _):
            yield ctx.call_activity(pay)

        @pytest.mark.durahub(apply="hub.toml", skip_time=True)
        def test_waits_in_vain(durahub):
            durahub.worker(orchestrators=[payout], activities=[pay])
            client = durahub.client()
            instance = client.schedule_new_orchestration(payout)
            # In real time, the later pauses would take minutes.
            assert all(attempts.acquire(timeout=30) for _ in range(20))
            client.wait_for_orchestration_completion(instance, timeout=1)
    """)
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(failed=1)
    reason = "*Activity pay has failed * times * (ConnectionError)*Last error: the bank is down"
    result.stdout.fnmatch_lines(["E *TimeoutError*", "*durahub instances*", reason])
