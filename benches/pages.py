#!/usr/bin/env python3
"""Measures the dashboard of a server with many instances, and the cost of its users. Linux only.

Plain HTTP clients play the tabs, because a browser on the same machine takes more CPU time than the server spends on it.
"""

import argparse
import contextlib
import http.client
import json
import re
import statistics
import subprocess
import threading
import time

from compare import Cell, address, cpu_seconds, generate_load, servers

HUB = "/hubs/default"
PAGES = {"overview": "", "list": "/orchestrations", "instance": "/orchestrations/waiting"}
TABS = [*PAGES.values(), "/workers", "/orchestrations?q=status:running"]
LOAD = Cell(100, 6_000, ())
# The pauses of a real tab, in seconds (`keepLive` in the script of the dashboard).
POLL, BUSY_POLL = 0.5, 3


def request(connection, path, method="GET", body=None, headers={}):
    connection.request(method, path, body, {"Content-Type": "application/json", **headers})
    response = connection.getresponse()
    text = response.read().decode()
    assert response.status < 300, (path, response.status, text[:200])
    return text


def connect():
    return http.client.HTTPConnection(address(1, 82))


def tab(path, stop):
    connection, version = connect(), ""
    while not stop.is_set():
        page = request(connection, HUB + path, headers={"Durahub-Version": version})
        if page:
            version = re.search(r'data-version="([^"]*)"', page)[1]
        stop.wait(BUSY_POLL if page else POLL)


def search(stop):
    connection, cursor = connect(), ""
    while not stop.is_set():
        page = request(connection, f"/api/v1{HUB}/orchestrations?q=tag:no=match*&page={cursor}")
        cursor = json.loads(page).get("next") or ""


@contextlib.contextmanager
def running(tasks):
    """Runs each function in a thread. The last argument of a function is the event that stops it."""
    stop = threading.Event()
    threads = [threading.Thread(target=function, args=(*args, stop)) for function, *args in tasks]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def time_pages(times, stop):
    connection = connect()
    while not stop.wait(0.02):
        for name, path in PAGES.items():
            began = time.perf_counter()
            request(connection, HUB + path)
            times.setdefault(name, []).append((time.perf_counter() - began) * 1000)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--instances", type=int, default=1_000_000, help="instances in the task hub (default: 1000000)")
    parser.add_argument("--pairs", type=int, default=10, help="runs with and without users (default: 10)")
    args = parser.parse_args()
    with servers(args.binary, 1) as (pids, _):
        fill = [args.binary, "bench", "sequence", "--endpoint", address(1, 80), "--task-hub=default", "--activities=0"]
        subprocess.run([*fill, f"--instances={args.instances}", "--concurrency=500"], check=True, capture_output=True)
        waiting = json.dumps({"name": "Later", "scheduledStartAt": "2200-01-01T00:00:00Z"})
        request(connect(), f"/api/v1{HUB}/orchestrations/-?id=waiting", "PUT", waiting)

        situations = {"idle": lambda: time.sleep(15), "full load": lambda: generate_load(args.binary, Cell(100, 30_000, ()))}
        for situation, wait in situations.items():
            times = {}
            with running([(time_pages, times)]):
                wait()
            p99 = {name: round(statistics.quantiles(it, n=100)[-1], 1) for name, it in times.items()}
            print(f"p99 of the pages in ms, {situation}: {p99}", flush=True)

        def measure(tasks):
            with running(tasks):
                before = cpu_seconds(pids)
                report = generate_load(args.binary, LOAD)
                return cpu_seconds(pids) - before, report["orchestrations_per_second"], report["latency_ms"]["p99"]

        tabs = [(tab, TABS[number % len(TABS)]) for number in range(20)]
        for users, tasks in {"10 tabs": tabs[:10], "20 tabs and a search": [*tabs, (search,)]}.items():
            ratios = []
            for pair in range(args.pairs):
                results = {has_users: measure(tasks if has_users else []) for has_users in (pair % 2, 1 - pair % 2)}
                ratios.append([after / before for before, after in zip(results[0], results[1])])
            for name, values in zip(("server CPU", "orchestrations/s", "p99"), zip(*ratios)):
                median = statistics.median(values)
                print(f"{users}, {name}: {median:.2f} ({min(values):.2f} to {max(values):.2f})", flush=True)


if __name__ == "__main__":
    main()
