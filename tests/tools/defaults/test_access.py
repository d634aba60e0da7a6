"""Files and ports are closed until somebody opens them, and a large request costs little memory."""

import os
import re
import stat
import subprocess
from pathlib import Path

import grpc
import pytest
from default_rig import DefaultHub
from durabletask.internal import orchestrator_service_pb2 as messages
from durabletask.internal.orchestrator_service_pb2_grpc import TaskHubSidecarServiceStub
from rig import DURAHUB, LIMIT, until

FAILED = 1
FREE_PORTS = "--grpc-addr=127.0.0.1:0 --http-addr=127.0.0.1:0"


def tree(directory):
    return [directory, *directory.rglob("*")]


def open_to_others(directory):
    return [it for it in tree(directory) if stat.S_IMODE(it.stat().st_mode) & 0o077]


def test_data_backups_restores_and_the_audit_log_are_private(cleanup, tmp_path):
    hub = DefaultHub(cleanup, tmp_path, f"--data-dir={tmp_path / 'data'}", f"--audit-file={tmp_path / 'audit.log'}")
    hub.run("instance start order --input 4111")
    hub.offline(f"backup --to {tmp_path / 'backups'} --endpoint {hub.endpoint}")
    hub.offline(f"restore --from {tmp_path / 'backups'} --data-dir {tmp_path / 'restored'}")
    hub.stop()
    assert [it for name in ("data", "backups", "restored", "audit.log") for it in open_to_others(tmp_path / name)] == []


@pytest.mark.parametrize("is_shared", [False, True])
def test_start_tightens_only_what_belongs_to_the_node(stored_hub, tmp_path, is_shared):
    data = tmp_path / "data"
    stored_hub.run("instance start order --id order")
    stored_hub.stop()
    if is_shared:
        (data / "notes.txt").touch()
    for it in tree(data):
        it.chmod(0o755 if it.is_dir() else 0o644)
    stored_hub.serve(f"--data-dir={data}")
    assert stored_hub.status("order") == "pending"
    stored_hub.stop()
    assert open_to_others(data) == ([data, data / "notes.txt"] if is_shared else [])


@pytest.mark.parametrize("port", ["grpc", "http"])
def test_port_beyond_loopback_needs_a_written_mode(hub, port):
    # The check binds no port. Its refusal comes first, so the start binds none either.
    for command in ("config check", "serve --ephemeral"):
        refusal = hub.offline(f"{command} --{port}-addr=0.0.0.0:0", FAILED)
        assert re.search(f"auth.mode.*{port}_addr.*token, jwt or certificate, or to none", refusal), refusal
    hub.offline(f"config check --{port}-addr=0.0.0.0:0 --auth-mode=none")


def test_cluster_beyond_loopback_needs_a_choice_for_its_peer_port(hub):
    single = "config check --peer-addr=0.0.0.0:8083 --advertise-peer=a:8083"
    hub.offline(single)
    for cluster in ("--join=b:8083", "--node-id=1 --initial-cluster=1=a:8083,2=b:8083"):
        refusal = hub.offline(f"{single} {cluster}", FAILED)
        assert "peer_tls" in refusal and "DURAHUB_TRUST_PEER_NETWORK=true" in refusal
        hub.offline(f"{single} {cluster} --trust-peer-network")


def require_tokens(hub):
    """Returns the flags of the server, and a token."""
    entry = hub.offline("token new ops --grants admin@*")
    file = hub.write("tokens.toml", entry[entry.index("[[token") :])
    return ["--auth-mode=token", f"--auth-tokens-file={file}"], re.search(r"^durahub_\S+", entry, re.M)[0]


def test_node_without_a_token_cannot_join_a_node_with_tokens(stored_hub, tmp_path):
    hub, peer = stored_hub, os.environ["ADDRESSES"].split()[0]
    hub.stop()
    hub.serve(f"--data-dir={tmp_path / 'data'}", f"--peer-addr={peer}", *require_tokens(hub)[0])
    refusal = hub.offline(f"serve --data-dir={tmp_path / 'second'} --join={peer} {FREE_PORTS} --peer-addr=127.0.0.1:0", FAILED)
    assert "this node accepts no other node" in refusal


def test_first_node_of_a_cluster_does_not_start_with_tokens_and_no_choice(stored_hub, tmp_path):
    hub, peer = stored_hub, os.environ["ADDRESSES"].split()[0]
    first = [f"--data-dir={tmp_path / 'data'}", f"--peer-addr={peer}"]
    hub.stop()
    hub.serve(*first)
    first_process = hub.server
    hub.serve(f"--data-dir={tmp_path / 'second'}", f"--join={peer}")
    hub.stop()
    first_process.kill()
    first_process.wait()
    refusal = hub.offline(" ".join(["serve", FREE_PORTS, *first, *require_tokens(hub)[0]]), FAILED)
    assert "this node is a member of a cluster" in refusal and "DURAHUB_TRUST_PEER_NETWORK" in refusal


def test_replay_with_a_token_serves_only_the_worker_with_its_secret(stored_hub, tmp_path):
    def order(ctx, _):
        yield ctx.wait_for_external_event("approval")

    hub = stored_hub
    hub.add_worker([order])
    hub.start(order, "order", "card 4111")
    until(lambda: hub.status("order") == "running")
    hub.stop()
    flags, token = require_tokens(hub)
    hub.serve(f"--data-dir={tmp_path / 'data'}", *flags)
    replay = hub._spawn(DURAHUB, "replay", "--port=0", f"--token={token}", f"--endpoint={hub.endpoint}", stderr=subprocess.PIPE)
    address, secret = re.search(r"http://(.+);TaskHub=(.+);", replay.stderr.readline() + replay.stderr.readline()).groups()

    with grpc.insecure_channel(address) as channel, pytest.raises(grpc.RpcError, match="needs its secret"):
        request = messages.GetWorkItemsRequest()
        next(TaskHubSidecarServiceStub(channel).GetWorkItems(request, metadata=[("taskhub", "default")], timeout=LIMIT))
    hub.add_worker([order], host_address=address, taskhub=secret)
    assert replay.wait(LIMIT) == 0


def peak_mebibytes(hub):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{hub.server.pid}/status").read_text())[1]) >> 10


def fill(message, text):
    """Yields the message once for each of its text fields, with `text` in that field."""
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        if isinstance(value, str):
            setattr(message, field.name, text)
            yield field.name
        elif hasattr(value, "DESCRIPTOR"):
            yield from (f"{field.name}.{it}" for it in fill(value, text))
        message.ClearField(field.name)


READS = {
    "GetInstance": messages.GetInstanceRequest,
    "QueryInstances": messages.QueryInstancesRequest,
    "ListInstanceIds": messages.ListInstanceIdsRequest,
    "WaitForInstanceStart": messages.GetInstanceRequest,
    "WaitForInstanceCompletion": messages.GetInstanceRequest,
    "GetEntity": messages.GetEntityRequest,
    "QueryEntities": messages.QueryEntitiesRequest,
}


def test_each_field_of_each_read_is_refused_before_it_costs_memory(cleanup, tmp_path):
    hub = DefaultHub(cleanup, tmp_path, "--ephemeral", "--memory-budget=128MiB")
    channel = cleanup.enter_context(grpc.insecure_channel(hub.endpoint))
    stub, before = TaskHubSidecarServiceStub(channel), peak_mebibytes(hub)

    def refusal(method, request):
        with pytest.raises(grpc.RpcError) as error:
            getattr(stub, method)(request, metadata=[("taskhub", "default")], timeout=LIMIT)
        return error.value.details()

    for method, new_request in READS.items():
        request = new_request()
        for field in fill(request, "x" * 30_000_000):
            assert "262144 bytes" in refusal(method, request), f"{method}: {field}"
    for method in ("RepairService/PlanRepair", "TaskHubFileService/DiffFile"):
        with pytest.raises(grpc.RpcError, match="for the preview of a change"):
            channel.unary_unary(f"/durahub.v1.{method}")(bytes(30_000_000), metadata=[("taskhub", "default")], timeout=LIMIT)
    long = {"value": "x" * 3000}
    assert "query.instanceIdPrefix" in refusal("QueryInstances", messages.QueryInstancesRequest(query={"instanceIdPrefix": long}))
    assert "the limit is 2048" in refusal("QueryEntities", messages.QueryEntitiesRequest(query={"instanceIdStartsWith": long}))
    assert peak_mebibytes(hub) - before < 30


@pytest.mark.parametrize(
    "text",
    ["".join(f'[activities.a{it}]\ntimeout = "1m"\n' for it in range(115_000)), "a = [" + "1," * 2_000_000 + "]"],
    ids=["tables", "values"],
)
def test_large_hub_file_is_refused_before_it_costs_memory(hub, text):
    before = peak_mebibytes(hub)
    assert "the limit is" in hub.run(f"hub diff {hub.write('hub.toml', text)} --task-hub default", None)
    assert peak_mebibytes(hub) - before < 64
