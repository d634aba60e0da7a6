"""Runs random programs that race, give up and compensate, with the Python SDK. race_oracle.py judges their effects.

    race_run.py (races|hidden-ends)[-with-kills] FIRST..END GRPC,HTTP [GRPC,HTTP]…

Each seed from FIRST up to END is one case. With `hidden-ends`, the worker reports no end while a step is open, as in .NET.
EFFECT_CASES_AT_ONCE sets how many cases run at the same time.
"""

import logging
import os
import queue
import sys
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from durabletask.azuremanaged.client import DurableTaskSchedulerClient

from hub import Hub, HubWithKills
from race_case import RaceCase
from race_code import RETRIED
from race_journal import Cancellation, Intervention, Note, Repair, Waiver
from race_worker import Worker

CASES_AT_ONCE = int(os.environ.get("EFFECT_CASES_AT_ONCE", "12"))
# A run with enough programs must have shown these. Otherwise it could pass because its schedules have become harmless.
IMPORTANT = ["plain_program_completed", "continues", "startsOver", "handlerRunsAgain", "stays", "waiver", "purge", "fire", "repeats"]
PROGRAMS_FOR_IMPORTANT = 200
RULES = ["on-cancel:insured_*", "on-failure:insured_*"]


def open_slot(number, nodes, new_hub, hides_ends):
    """Each running case has a task hub of its own, because a purge and a resend reach all its instances."""
    hub = new_hub(nodes[number % len(nodes)][1], f"races{number}")
    hub.send("PUT", "")
    hub.send("PATCH", "/settings", {**dict.fromkeys(RULES, "compensation"), **{f"undoes:{it}": "yes" for it in RULES}})
    hub.send("PUT", f"/limits/activity/{RETRIED}*", {"retryForMilliseconds": -1, "retryExcept": ["is refused"]})
    endpoint = nodes[(number + 1) % len(nodes)][0]
    worker = Worker(endpoint, hub.name, hides_ends)
    worker.start()
    client = DurableTaskSchedulerClient(host_address=endpoint, taskhub=hub.name, token_credential=None, secure_channel=False)
    return hub, client, worker


def sights_of(case, harms):
    """Returns what a case has shown, for the summary."""
    journal = case.journal
    sights = {it.action for it in journal.all((Cancellation, Intervention, Note))}
    sights.update("waiver" for _ in journal.all(Waiver))
    for repair in journal.all(Repair):
        sights.update(it["reason"] or it["treatment"] for it in repair.groups())
        sights.update(it["effect"] for report in repair.reports for it in report.get("steps", []))
    return sights | {f"exempt: {it.name}" for it in harms if it.is_exempt}


def run_case(seed, slots):
    """Returns whether the case has passed, and what it has shown."""
    slot = slots.get()
    case = RaceCase(seed, *slot)
    try:
        harms = case.run()
        problems = [f"{it.name}: {it.detail}" for it in harms if not it.is_exempt]
    except Exception:
        harms, problems = [], [traceback.format_exc()]
    if problems:
        print("".join(f"SEED {seed} FAILED: {it}\n" for it in problems) + f"{case.report()}\n\n", end="", flush=True)
    try:
        case.clean_up()
    finally:
        slots.put(slot)
    return not problems, sights_of(case, harms)


def main():
    kind, with_kills, _ = sys.argv[1].partition("-with-kills")
    hides_ends = {"races": False, "hidden-ends": True}[kind]
    seeds = range(*map(int, sys.argv[2].split("..")))
    nodes = [it.split(",") for it in sys.argv[3:]]
    slots = queue.Queue()
    for number in range(min(CASES_AT_ONCE, len(seeds))):
        slots.put(open_slot(number, nodes, HubWithKills if with_kills else Hub, hides_ends))
    with ThreadPoolExecutor(CASES_AT_ONCE) as pool:
        results = list(pool.map(lambda seed: run_case(seed, slots), seeds))
    passed = sum(has_passed for has_passed, _ in results)
    sights = Counter(it for _, shown in results for it in shown)
    print(f"{passed} of {len(seeds)} programs have passed. Programs with: {dict(sights.most_common())}", flush=True)
    missing = [it for it in IMPORTANT if not sights[it] and len(seeds) >= PROGRAMS_FOR_IMPORTANT]
    if missing:
        print(f"NO PROGRAM HAS SHOWN: {missing}", flush=True)
    return passed == len(seeds) and not missing


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    is_good = False
    try:
        is_good = main()
    except Exception:
        traceback.print_exc()
    # The threads of the workers would keep the process alive.
    os._exit(0 if is_good else 1)
