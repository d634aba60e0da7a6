"""Runs random programs with a real worker, and checks their side effects.

    run.py KIND[-with-kills] FIRST..END GRPC,HTTP [GRPC,HTTP]… -- WORKER COMMAND

`KINDS` lists the kinds. Each seed from FIRST up to END is one case.
In the ledger, an even seed also has a family, and `families` runs only those.
The worker gets a folder, and then pairs of an endpoint and a task hub.
In each third case, the server retries activities. This needs a worker that gives each call a key, and says so in its first line.
EFFECT_CASES_AT_ONCE sets how many cases run at the same time.
"""

import os
import queue
import subprocess
import sys
import tempfile
import threading
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from cancels import CancelCase
from case import Case
from checker import Violation
from holds import HeldCase, HeldFamilyCase, HeldLedgerCase, HeldRepairCase
from hub import Hub, HubWithKills
from ledger import LedgerCase
from ledger_family import FamilyCase, never_seen
from ledger_repairs import RepairCase
from scenes import Scene
from subscriptions import SubscriptionCase

# Each case has a task hub of its own, because it changes settings and limits.
CASES_AT_ONCE = int(os.environ.get("EFFECT_CASES_AT_ONCE", "8"))
# The seeds take turns among the classes of a kind.
KINDS = {
    "repairs": [Case],
    "cancels": [CancelCase],
    "ledger": [LedgerCase, RepairCase],
    "families": [],
    "scenes": [Scene],
    "held-repairs": [HeldCase],
    "held-ledger": [HeldLedgerCase, HeldRepairCase],
    "subscriptions": [SubscriptionCase],
}
FAMILIES = {"ledger": FamilyCase, "families": FamilyCase, "held-ledger": HeldFamilyCase}
# What a long run of these kinds must have seen.
LONG_RUN_SEEDS = 100
IMPORTANT = {
    "held-repairs": ["held", "taken_back"],
    "held-ledger": ["bug", "take_back", "refused_take_back", "family_shipped"],
    "subscriptions": [
        *("bug_begun", "bug_after", "bug_end", "dropped", "kept_generation", "subscription_completed", "subscription_left"),
        *("taken_back", "refused_reset", "kept_event", "job_reset", "gone_after_purge", "gone_after_expire"),
    ],
}


def copy_lines(output, folder):
    """A worker that cannot append to the log of a case prints the name of the case and the line."""
    for line in output:
        case, _, text = line.partition(" ")
        with open(os.path.join(folder, f"{case}.log"), "a") as log:
            log.write(text)


def main():
    separator = sys.argv.index("--")
    kind, with_kills, _ = sys.argv[1].partition("-with-kills")
    classes, new_hub = KINDS[kind], HubWithKills if with_kills else Hub
    seeds = range(*map(int, sys.argv[2].split("..")))
    families = [(seed, FAMILIES[kind]) for seed in seeds if kind in FAMILIES and seed % 2 == 0]
    cases = sorted([(seed, classes[seed % len(classes)]) for seed in seeds if classes] + families, key=lambda it: it[0])
    nodes = [it.split(",") for it in sys.argv[3:separator]]
    hubs, arguments = queue.Queue(), []
    for number in range(CASES_AT_ONCE):
        hub = new_hub(nodes[number % len(nodes)][1], f"effects{number}")
        hub.send("PUT", "")
        hubs.put(hub)
        arguments += [nodes[(number + 1) % len(nodes)][0], hub.name]
    actions, plots = Counter(), []

    def run_case(seed, new_case):
        hub = hubs.get()
        has_retries = seed % 3 == 0 and "with keys" in greeting
        case = new_case(seed, hub, folder, has_retries)
        try:
            case.run()
            seen = [words[1] for words in case.lines() if words[0] == ">"]
            actions.update(seen)
            if isinstance(case, FamilyCase) and case.has_plot:
                plots.append(seen)
            return True
        except Exception as error:
            problem = str(error) if isinstance(error, Violation) else traceback.format_exc()
            print(f"SEED {seed} FAILED in {new_case.__name__}: {problem}\n{case.report()}\n", flush=True)
            return False
        finally:
            case.clean_up()
            hubs.put(hub)

    with tempfile.TemporaryDirectory() as folder:
        command = [*sys.argv[separator + 1 :], folder, *arguments]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:
            try:
                greeting = worker.stdout.readline()
                assert greeting.startswith("started"), "the worker did not start"
                threading.Thread(target=copy_lines, args=(worker.stdout, folder), daemon=True).start()
                with ThreadPoolExecutor(CASES_AT_ONCE) as pool:
                    passed = sum(pool.map(lambda it: run_case(*it), cases))
            finally:
                worker.kill()
    print(f"{passed} of {len(cases)} programs have passed. Actions: {dict(actions.most_common())}")
    if kind in IMPORTANT:
        missing = [it for it in IMPORTANT[kind] if not actions[it] and len(seeds) >= LONG_RUN_SEEDS]
    else:
        missing = never_seen(plots)
    if missing:
        print(f"NO PROGRAM HAS SHOWN: {missing}")
    return passed == len(cases) and not missing


sys.exit(0 if main() else 1)
