#!/usr/bin/env python3
"""Measures calls of entities over HTTP, and the cost of waiting requests: `benches/answers.py PROGRAM`.

Needs Linux, the package durabletask-azuremanaged, and the ports 18080 to 18083.
"""

import http.client
import json
import logging
import os
import resource
import select
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Literal

from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.entities import EntityContext, EntityInstanceId
from durabletask.task import OrchestrationContext, Task

HUB = "/api/v1/hubs/default"
HTTP_PORT = 18082
PAIRS = 1000
WAITING_REQUESTS = 5000
IDLE_SECONDS = 20


def counter(context: EntityContext, amount: int) -> int:
    total: int = context.get_state(int, 0) + amount
    context.set_state(total)
    return total


def add(context: OrchestrationContext, amount: int) -> Generator[Task[Any], Any, int]:
    total: int = yield context.call_entity(EntityInstanceId("counter", "a"), "add", amount)
    return total


def seconds_until_result(connection: http.client.HTTPConnection, path: str, body: dict[str, object], key: str) -> float:
    begin = time.monotonic()
    connection.request("POST", HUB + path, json.dumps(body), {"Prefer": "wait=30", "Idempotency-Key": key})
    answer = json.load(connection.getresponse())
    if answer.get("status") != "completed":
        raise SystemExit(f"{path} has no result: {answer}")
    return time.monotonic() - begin


def compare_calls() -> None:
    """Alternates between a call and an orchestration that makes the same call."""
    with DurableTaskSchedulerWorker(
        host_address="http://127.0.0.1:18080", taskhub="default", token_credential=None, secure_channel=False
    ) as worker:
        worker.add_entity(counter)
        worker.add_orchestrator(add)
        worker.start()
        connection = http.client.HTTPConnection("127.0.0.1", HTTP_PORT)
        calls, orchestrations = [], []
        for key in map(str, range(PAIRS)):
            calls.append(seconds_until_result(connection, "/entities/@counter@a/calls/add", {"input": 1}, key))
            orchestrations.append(seconds_until_result(connection, "/orchestrations", {"name": "add", "input": 1}, key))
    call, orchestration = statistics.median(calls), statistics.median(orchestrations)
    print(f"median call {call * 1000:.2f} ms, orchestration {orchestration * 1000:.2f} ms, ratio {call / orchestration:.2f}")


def memory_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize() / 2**20


def idle_cpu_percent(pid: int) -> float:
    def cpu_seconds() -> float:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    # The allocator needs about ten seconds to return unused memory.
    time.sleep(IDLE_SECONDS)
    before = cpu_seconds()
    time.sleep(IDLE_SECONDS)
    return (cpu_seconds() - before) / IDLE_SECONDS * 100


def send(number: int, wait_seconds: int) -> socket.socket:
    """Half of the requests are calls, and half are starts. No worker answers them."""
    path, body = ("/orchestrations", '{"name": "add"}') if number % 2 else (f"/entities/@counter@{number}/calls/add", "")
    headers = [f"Prefer: wait={wait_seconds}", f"Idempotency-Key: w{number}", f"Content-Length: {len(body)}"]
    return begin_request(number, f"POST {HUB}{path}", headers, body)


def begin_request(number: int, route: str, headers: list[str], body: str = "") -> socket.socket:
    # One address may have only 2,000 connections.
    connection = socket.create_connection(("127.0.0.1", HTTP_PORT), source_address=(f"127.0.0.{2 + number % 5}", 0))
    connection.sendall("\r\n".join([f"{route} HTTP/1.1", "Host: localhost", *headers, "", body]).encode())
    return connection


def measure_reads(server: "subprocess.Popen[bytes]", awaited: Literal["an end", "a change"]) -> float:
    """Lets one read wait for each of many instances. Returns the memory of these waits in MiB."""
    connection = http.client.HTTPConnection("127.0.0.1", HTTP_PORT)
    tags = []
    for number in range(WAITING_REQUESTS):
        for method, body in [("PUT", '{"name": "add"}'), ("GET", None)]:
            connection.request(method, f"{HUB}/orchestrations/{number}", body)
            answer = connection.getresponse()
            answer.read()
        tags.append(answer.getheader("ETag"))
    cpu_before, memory_before = idle_cpu_percent(server.pid), memory_mib(server.pid)
    with ExitStack() as sockets:
        answers = select.poll()
        for number, tag in enumerate(tags):
            headers = ["Prefer: wait=600"] + ([f"If-None-Match: {tag}"] if awaited == "a change" else [])
            answers.register(sockets.enter_context(begin_request(number, f"GET {HUB}/orchestrations/{number}", headers)), select.POLLIN)
            time.sleep(0.002)
        cpu, memory = idle_cpu_percent(server.pid), memory_mib(server.pid) - memory_before
        if answers.poll(0):
            raise SystemExit("some reads have not waited")
    print(f"reads that wait for {awaited}: {memory:.0f} MiB more, CPU {cpu:.1f} % instead of {cpu_before:.1f} %")
    return memory


def measure_waits(server: "subprocess.Popen[bytes]") -> None:
    """Sends each request twice. The first one creates the work, so the second one shows the cost of the wait alone."""
    memory_at_first = memory_mib(server.pid)
    for number in range(WAITING_REQUESTS):
        with send(number, 0) as connection:
            connection.recv(1000)
    cpu_before, memory_before = idle_cpu_percent(server.pid), memory_mib(server.pid)
    print(f"the work of {WAITING_REQUESTS} requests: {memory_before - memory_at_first:.0f} MiB more")
    sockets = []
    for number in range(WAITING_REQUESTS):
        sockets.append(send(number, 600))
        time.sleep(0.002)
    cpu, memory = idle_cpu_percent(server.pid), memory_mib(server.pid)
    print(f"their waits: {memory - memory_before:.0f} MiB more, CPU {cpu:.1f} % instead of {cpu_before:.1f} %")
    begin = time.monotonic()
    server.terminate()
    answered = sum(it.recv(12) == b"HTTP/1.1 202" for it in sockets)
    print(f"a stop has answered {answered} of them within {time.monotonic() - begin:.1f} s")


@contextmanager
def new_server() -> Generator["subprocess.Popen[bytes]", None, None]:
    with tempfile.TemporaryDirectory() as folder:
        addresses = ["--grpc-addr=127.0.0.1:18080", f"--http-addr=127.0.0.1:{HTTP_PORT}", "--peer-addr=127.0.0.1:18083"]
        command = [sys.argv[1], "serve", f"--data-dir={folder}/data", "--log-level=warn"]
        with subprocess.Popen([*command, *addresses]) as server:
            try:
                health = [sys.argv[1], "health", f"--endpoint=http://127.0.0.1:{HTTP_PORT}"]
                while server.poll() is None and subprocess.run(health, capture_output=True, check=False).returncode != 0:
                    time.sleep(0.1)
                yield server
            finally:
                server.kill()


def main() -> None:
    logging.disable(logging.WARNING)
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    with new_server() as server:
        compare_calls()
        measure_waits(server)
    with new_server() as server:
        for_end = measure_reads(server, "an end")
    with new_server() as server:
        print(f"ratio {measure_reads(server, 'a change') / for_end:.2f}")


main()
