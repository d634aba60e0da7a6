"""Runs random programs that race, give up and compensate, with the Python SDK. race_oracle.py judges their effects.
The kind `stops` has parents that retry, stops at any time, and each command that runs steps again. stop_oracle.py judges that one.

    race_run.py KIND[-with-kills] FIRST..END GRPC,HTTP [GRPC,HTTP]…

`KINDS` lists the kinds. Each seed from FIRST up to END is one case.
With hidden ends, the worker reports no end while a step is open, as in .NET.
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
from race_journal import Cancellation, Intervention, Note, Waiver
from stop_case import StopCase

CASES_AT_ONCE = int(os.environ.get("EFFECT_CASES_AT_ONCE", "12"))
# The class of the cases, and whether their worker hides its ends.
KINDS = {
    "races": (RaceCase, False),
    "hidden-ends": (RaceCase, True),
    "stops": (StopCase, False),
    "stops-with-hidden-ends": (StopCase, True),
}
PROGRAMS_FOR_IMPORTANT = 200
RULES = ["on-cancel:insured_*", "on-failure:insured_*"]


def open_slot(number, nodes, new_hub, new_case, hides_ends):
    """Each running case has a task hub of its own, because a purge and a resend reach all its instances."""
    hub = new_hub(nodes[number % len(nodes)][1], f"races{number}")
    hub.send("PUT", "")
    hub.send("PATCH", "/settings", {**dict.fromkeys(RULES, "compensation"), **{f"undoes:{it}": "yes" for it in RULES}, **new_case.settings})
    hub.send("PUT", f"/limits/activity/{RETRIED}*", {"retryForMilliseconds": -1, "retryExcept": ["is refused"]})
    endpoint = nodes[(number + 1) % len(nodes)][0]
    worker = new_case.worker_class(endpoint, hub.name, hides_ends)
    worker.start()
    client = DurableTaskSchedulerClient(host_address=endpoint, taskhub=hub.name, token_credential=None, secure_channel=False)
    return hub, client, worker


def sights_of(case, harms):
    """Returns what a case has shown, for the summary."""
    journal = case.journal
    sights = {it.action for it in journal.all((Cancellation, Intervention, Note))}
    sights.update("waiver" for _ in journal.all(Waiver))
    return sights | case.sights() | {f"exempt: {it.name}" for it in harms if it.is_exempt}


def run_case(new_case, seed, slots):
    """Returns whether the case has passed, and what it has shown."""
    slot = slots.get()
    case = new_case(seed, *slot)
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
    new_case, hides_ends = KINDS[kind]
    seeds = range(*map(int, sys.argv[2].split("..")))
    nodes = [it.split(",") for it in sys.argv[3:]]
    slots = queue.Queue()
    for number in range(min(CASES_AT_ONCE, len(seeds))):
        slots.put(open_slot(number, nodes, HubWithKills if with_kills else Hub, new_case, hides_ends))
    with ThreadPoolExecutor(CASES_AT_ONCE) as pool:
        results = list(pool.map(lambda seed: run_case(new_case, seed, slots), seeds))
    passed = sum(has_passed for has_passed, _ in results)
    sights = Counter(it for _, shown in results for it in shown)
    print(f"{passed} of {len(seeds)} programs have passed. Programs with: {dict(sights.most_common())}", flush=True)
    missing = [it for it in new_case.important if not sights[it] and len(seeds) >= PROGRAMS_FOR_IMPORTANT]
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
