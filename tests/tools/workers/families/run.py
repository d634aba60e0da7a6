"""Repairs a run of 200 payouts on three nodes: `run.py DURAHUB NINE,FREE,PORTS ORCHESTRATOR WORKER_COMMAND…`.

Each payout reads a statement, reserves the money and charges it. Its result is the key of the charge. The worker prints
what the bank books, such as `ledger charge KEY SELLER` and `ledger refund KEY`. Files in the folder `SIGNALS` cause the trouble:

- `bad-data-SELLER`: the statement fails.
- `large-SELLER`: the payout waits for the event `approval`.
- `no-answer-SELLER`: the bank books the charge, but the activity fails.
- `no-refunds`: each refund fails.
- `slow-KEY`: the refund of this charge waits.
"""

import collections
import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

DURAHUB, PORTS, ORCHESTRATOR, *WORKER = sys.argv[1:]

NODES = (1, 2, 3)
ADDRESSES = iter(f"127.0.0.1:{port}" for port in PORTS.split(","))
GRPC, HTTP, PEER = ({node: next(ADDRESSES) for node in NODES} for _ in range(3))

SELLERS = [f"s{number:03}" for number in range(200)]
UNANSWERED = SELLERS[20:160:2]
BAD_DATA = SELLERS[7]
LARGE = SELLERS[1::50]

# The time limit of each step, in seconds.
LIMIT = 90

cleanup = contextlib.ExitStack()
folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
environment = {name: value for name, value in os.environ.items() if not name.startswith("DURAHUB_")}
environment.update(SIGNALS=str(folder), no_proxy="*")


def start(name, *command):
    with (folder / f"{name}.log").open("a") as output:
        process = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=output, stderr=output)
    cleanup.enter_context(process)
    cleanup.callback(process.kill)
    return process


def log(name):
    return (folder / f"{name}.log").read_text()


def until(what, condition):
    deadline = time.monotonic() + LIMIT
    while not (value := condition()):
        assert time.monotonic() < deadline, f"this did not happen: {what}"
        time.sleep(0.1)
    return value


def equal(actual, expected, what):
    assert actual == expected, f"{what}: expected {expected}, but got {actual}"


def start_node(node):
    members = ",".join(f"{it}={PEER[it]}" for it in NODES)
    return start(
        f"node{node}", DURAHUB, "serve", f"--node-id={node}", f"--data-dir={folder}/node{node}", f"--initial-cluster={members}",
        f"--grpc-addr={GRPC[node]}", f"--http-addr={HTTP[node]}", f"--peer-addr={PEER[node]}", "--partitions=2",
        # A result that is lost with the killed node would otherwise be missed only after a minute.
        "--overdue-after=3s", "--redelivery-grace=6s", "--orchestrator-lease=5s",
    )  # fmt: skip


def call(*words, node=1):
    command = [DURAHUB, *words, "--endpoint", GRPC[node], "--output", "json"]
    return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=LIMIT)


def durahub(*words):
    ended = call(*words)
    assert ended.returncode == 0, f"{words}: {ended.stderr}"
    return json.loads(ended.stdout)


def leaders(node):
    """The leader of each partition, as this node knows it."""
    ended = call("cluster", "status", node=node)
    return [it["leader"] for it in json.loads(ended.stdout)["partitions"]] if ended.stdout else [None]


def count(*conditions):
    return durahub("instance", "list", *conditions, "--count")["count"]


def status(instance):
    return durahub("instance", "get", instance)["status"]


def groups(report):
    return {it["reason"] or it["treatment"]: it["count"] for it in report["groups"]}


def ledger():
    return [line.split() for line in re.findall(r"^ledger (.*)\n", log("worker"), re.M)]


def keys_of(verb):
    """The different keys of each seller, oldest first. The bank ignores a key that it has seen."""
    keys = collections.defaultdict(list)
    for _, key, seller in (it for it in ledger() if it[0] == verb):
        if key not in keys[seller]:
            keys[seller].append(key)
    return keys


def signals(kind, names):
    return [folder / f"{kind}-{name}" for name in names]


def the_run_meets_an_outage():
    outage = [folder / "no-refunds", *signals("no-answer", UNANSWERED)]
    for file in [*outage, *signals("bad-data", [BAD_DATA]), *signals("large", LARGE)]:
        file.touch()
    durahub("instance", "start", ORCHESTRATOR, "--id", "run", "--input", json.dumps(SELLERS))
    until("125 payouts complete", lambda: count("parent:run", "status:completed") == 125)
    until("71 payouts fail", lambda: count("parent:run", "status:failed") == 71)
    equal(count("name:undo_order", "status:failed"), 70, "the failed handlers")
    # The run gets only the failure of the bad data, and waits for the 70 compensations.
    until_the_run_has_seen_failures(1)
    if ORCHESTRATOR != "hasty_run":
        until_the_run_waits_for_compensation(UNANSWERED[0])
    for file in outage:
        file.unlink()


def until_the_run_has_seen_failures(number):
    if ORCHESTRATOR == "hasty_run":
        until("the run fails", lambda: status("run") == "Failed")
        return
    until(
        f"the run has {number} failed steps",
        lambda: sum(it["state"] == "failed" for it in durahub("instance", "steps", "run")["items"]) == number,
    )
    equal(status("run"), "Running", "the run that waits for approvals")


def until_the_run_waits_for_compensation(seller):
    text = f"Waiting for the compensation of child payout-{seller}."
    until(f"the run waits for the compensation of {seller}", lambda: text in json.dumps(durahub("instance", "get", "run")))
    equal(status("run"), "Running", "the run that waits for a compensation")


def one_command_repairs_the_outage_although_its_node_is_killed(nodes, victim):
    # One refund is slow, so the command cannot end before the kill.
    (slow,) = signals("slow", keys_of("charge")[UNANSWERED[-1]])
    slow.touch()
    repair = start("repair", DURAHUB, "instance", "repair", "run", "--start-over", "--endpoint", GRPC[victim])
    if ORCHESTRATOR == "hasty_run":
        # The children of a failed parent start over only when all handlers have ended.
        until("a charge is refunded", lambda: any(it[0] == "refund" for it in ledger()))
    else:
        until("a payout starts over", lambda: any(len(keys) > 1 for keys in keys_of("reserve").values()))
    nodes[victim].kill()
    nodes[victim].wait()
    equal(repair.poll(), None, "the exit code of the repair at the kill")
    others = [it for it in NODES if it != victim]
    until("the other nodes lead", lambda: set(leaders(others[0])) <= set(others))
    start_node(victim)
    slow.unlink()
    equal(repair.wait(LIMIT), 0, "the exit code of the repair")
    assert "70 start over after their compensation" in log("repair"), log("repair")

    until("195 payouts complete", lambda: count("parent:run", "status:completed") == 195)
    until("the bad data fails again", lambda: status(f"payout-{BAD_DATA}") == "Failed")
    until_the_run_waits_for_compensation(BAD_DATA)


def one_more_command_repairs_the_corrected_seller():
    # The payout was rewound, so the manual's handler has given up.
    (handler,) = durahub("instance", "list", "name:undo_order", "status:failed")["instances"]
    assert "unknown steps" in json.dumps(durahub("instance", "get", handler["instanceId"])), handler
    (folder / f"bad-data-{BAD_DATA}").unlink()
    equal(groups(durahub("instance", "repair", "run", "--start-over")), {"continues": 2}, "the second repair")
    until("196 payouts complete", lambda: count("parent:run", "status:completed") == 196)


def the_advice_of_a_refused_rewind_pays_no_sibling_again():
    sellers = [f"t{number}" for number in range(10)]
    (folder / "no-answer-t2").touch()
    durahub("instance", "start", "run", "--id", "small", "--input", json.dumps(sellers))
    until("the small run fails", lambda: status("small") == "Failed")
    (folder / "no-answer-t2").unlink()
    refused = call("instance", "rewind", "small")
    equal(refused.returncode, 4, "the exit code of the rewind")
    advice = re.search(r"durahub (instance .*?) --dry-run", refused.stderr)[1]
    durahub(*advice.split())
    each_seller_is_paid_once("small", sellers, refunded=["t2"])


def each_seller_is_paid_once(run, sellers, refunded):
    until(f"{run} completes", lambda: status(run) == "Completed")
    entries = [it[:2] for it in ledger()]
    for verb, opposite in [("reserve", "release"), ("charge", "refund")]:
        undone = {key for it, key in entries if it == opposite}
        booked = keys_of(verb)
        for seller in sellers:
            keys, expected = booked[seller], [True, False] if seller in refunded else [False]
            equal([key in undone for key in keys], expected, f"whether each {verb} of {seller} is undone")
            if seller in refunded:
                assert entries.index([opposite, keys[0]]) < entries.index([verb, keys[1]]), f"{seller} had two {verb}s at once"
    charges = keys_of("charge")
    equal(json.loads(durahub("instance", "get", run)["output"]), [charges[it][-1] for it in sellers], f"the results of {run}")


def main():
    nodes = {node: start_node(node) for node in NODES}
    until("each partition has a leader", lambda: all(None not in leaders(node) for node in NODES))
    victim = leaders(1)[-1]
    # A worker has only one address, and the tests of faults cover the loss of its node.
    start("worker", *WORKER, GRPC[victim % 3 + 1])
    until("the worker starts", lambda: "started\n" in log("worker"))
    rule = ["--on-cancel=undo_order", "--on-failure=undo_order", "--undoes"]
    durahub("hub", "rule", "default", "--orchestration=payout", *rule)

    the_run_meets_an_outage()
    one_command_repairs_the_outage_although_its_node_is_killed(nodes, victim)
    one_more_command_repairs_the_corrected_seller()
    for seller in LARGE:
        durahub("instance", "raise", f"payout-{seller}", "approval", "--input", "true")
    each_seller_is_paid_once("run", SELLERS, refunded=UNANSWERED)
    equal(count("due:yes"), 0, "the undoings that are due")
    equal(call("instance", "repair", "run", "--start-over").returncode, 9, "the exit code of a needless repair")
    the_advice_of_a_refused_rewind_pays_no_sibling_again()


with cleanup:
    try:
        main()
    except Exception:
        for path in sorted(folder.glob("*.log")):
            lines = [line[:300] for line in path.read_text().splitlines() if not line.startswith("ledger ")]
            print(f"--- {path.name} ---", *lines[-15:], sep="\n", file=sys.stderr)
        raise
