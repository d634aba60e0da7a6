"""A slip of the hand, or of the network, does no harm with default settings."""

import contextlib
import re
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from durabletask.azuremanaged.client import DurableTaskSchedulerClient
from durabletask.grpc_options import GrpcChannelOptions, GrpcRetryPolicyOptions
from rig import until

USAGE = 2
FILE = '[orchestrations.order]\non_failure = "{}"\n'


def order(ctx, _):
    yield ctx.call_activity("charge")


def waiting_order(ctx, _):
    yield ctx.call_activity("charge")
    yield ctx.wait_for_external_event("shipped")


def undo_order(ctx, _):
    yield ctx.call_activity("refund")


@pytest.mark.parametrize("text", ['{"amount": 12.5,}', ""])
def test_file_that_is_not_json_starts_and_sends_nothing_without_raw(hub, text):
    file = hub.write("input.json", text)
    for command in ("instance start order --id order", "instance raise order approval", "entity signal @cart@1 add"):
        assert "--raw" in hub.run(f"{command} --input-file {file}", USAGE)
    assert hub.status("order") is None
    hub.run(f"instance start order --id order --input-file {file} --raw")
    assert (hub.client.get_orchestration_state("order").serialized_input or "") == text


class LossyRelay:
    """Passes connections on to a server. Once armed, it loses the answers, and cuts the connection when `should_cut` is true."""

    def __init__(self, target, cleanup):
        self._listener = cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._target, self.should_cut = ("127.0.0.1", int(target.split(":")[1])), None
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with contextlib.suppress(OSError):
            while client := self._listener.accept()[0]:
                server = socket.create_connection(self._target)
                for ends in ((client, server, False), (server, client, True)):
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source, sink, is_answer):
        with contextlib.suppress(OSError), source:
            while data := source.recv(65536):
                if is_answer and self.should_cut:
                    until(self.should_cut)
                    self.should_cut = None
                    return sink.shutdown(socket.SHUT_RDWR)
                sink.sendall(data)


def test_start_that_grpc_has_repeated_charges_once(hub, cleanup):
    hub.add_worker([order], ["charge"])
    relay, retries = LossyRelay(hub.endpoint, cleanup), GrpcChannelOptions(retry_policy=GrpcRetryPolicyOptions())
    shop = DurableTaskSchedulerClient(**hub._options | {"host_address": relay.address}, channel_options=retries)
    cleanup.callback(shop.close)
    shop.get_orchestration_state("nobody")
    relay.should_cut = lambda: hub.status("order") == "completed"
    with pytest.raises(grpc.RpcError, match="already exists"):
        shop.schedule_new_orchestration(order, instance_id="order")
    assert relay.should_cut is None, "the relay has lost no answer"
    assert (hub.end("order"), hub.ledger.effects) == (None, ["charge"])
    # A start that the program itself repeats still replaces the instance.
    shop.schedule_new_orchestration(order, instance_id="order")
    assert (hub.end("order"), hub.ledger.effects) == (None, ["charge"] * 2)


@pytest.mark.parametrize(("change", "resumed"), [("--concurrent 2", 2), ("--concurrent default", None), ("--timeout 1h", 5)])
def test_only_a_resume_ends_a_pause(hub, change, resumed):
    hub.rule("--activity charge --concurrent 5")
    hub.limit("--activity charge --pause")
    hub.rule(f"--activity charge {change}")
    (limit,) = hub.json("hub limit default")["limits"]
    assert (limit["isPaused"], limit["resumesWith"]) == (True, resumed)
    hub.add_worker([order], ["charge"])
    hub.start(order, "order")
    until(lambda: hub.json("hub limit default")["limits"][0]["waiting"] == 1)
    assert hub.ledger.attempts == []
    hub.limit("--activity charge --resume")
    assert hub.end("order") is None


def test_change_at_the_same_time_ends_no_pause(hub):
    with ThreadPoolExecutor() as pool:
        for _ in range(30):
            hub.rule("--activity charge --concurrent 5")
            hub.limit("--activity charge --resume")
            list(pool.map(hub.run, ["hub limit default --activity charge --pause", "hub rule default --activity charge --concurrent 6"]))
            assert hub.json("hub limit default")["limits"][0]["isPaused"]


def test_new_handler_must_say_whether_it_undoes(hub):
    for words in (
        "hub rule default --orchestration order --on-failure undo_order",
        f"hub apply {hub.write('new.toml', FILE.format('undo_order'))} --task-hub default",
    ):
        assert "undoes: is missing" in hub.run(words, None)
    assert "undo_order" not in hub.run("hub export default")


@pytest.mark.parametrize("undoes", ["true", "false"])
def test_stored_handler_keeps_its_choice_and_the_export_writes_it(hub, undoes):
    hub.apply(FILE.format("undo_order") + f"undoes = {undoes}\n")
    hub.apply(FILE.format("undo_order") + 'deadline = "1d"\n')
    hub.run("hub rule default --orchestration order --on-failure undo_order")
    assert f"undoes = {undoes}" in hub.run("hub export default")
    assert "undoes: is missing" in hub.apply(FILE.format("tell_staff"), code=None)


def test_command_of_the_manual_replaces_a_held_handler(hub):
    hub.apply(hub.run("hub init default"), "--yes")
    hub.run("hub rule default --orchestration waiting_order --on-cancel undo_ordr --undoes")
    hub.add_worker([waiting_order, undo_order], ["charge", "refund"])
    hub.start(waiting_order, "order-7")
    hub.await_step("order-7", name="charge", state="completed")
    hub.run("instance cancel order-7")
    (handler,) = until(hub.held)

    manual = Path(__file__).parents[3].joinpath("docs/reference/cancel.md").read_text()
    replace = re.search(r"instance start undo_order [^`]*?(--replace \S+)", manual)[1]
    file = hub.write("end.json", hub.json(f"instance get {handler}")["input"])
    hub.run(f"instance start undo_order --input-file {file} --id {handler} {replace} --tag durahub.handler-of=order-7")
    assert (hub.end(handler), hub.ledger.effects) == (None, ["charge", "refund"])
