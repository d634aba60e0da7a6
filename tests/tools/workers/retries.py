"""The server retries the activity of a real worker: `retries.py DURAHUB ENDPOINT SDK WORKER_COMMAND…`.

The server must be new and ephemeral. The orchestration `payout` calls the activity `pay`, and returns "paid" or "refused".
`pay` prints each payment. It fails while the folder `SIGNALS` has the file `outage`, and a worker with `OLD_DEPLOY` lacks it.

The card of some sellers is declined:

- `declined` gets the error CardDeclined("insufficient funds").
- `wrapped` gets the error "cannot pay", with CardDeclined as its cause.
- `nameless` gets a subclass of JavaScript's Error that sets no `name`.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

DURAHUB, ENDPOINT, SDK, *WORKER = sys.argv[1:]

# The type of the error for an unknown name, and whether the SDK marks it as not retriable.
UNKNOWN_NAME = {
    "python": ("durabletask.worker.ActivityNotRegisteredError", False),
    "javascript": ("ActivityNotRegisteredError", False),
    "dotnet": ("ActivityTaskNotFound", True),
    "java": ("java.lang.IllegalStateException", False),
    "go": ("TaskActivityNotRegistered", False),
}

BY_TYPE, BY_MESSAGE, BY_WRAPPER = "CardDeclined", "insufficient funds", "cannot pay"

# The entries of `retry_except` that let the error of each seller reach the code.
MATCHING_ENTRIES = {
    "python": {"declined": [BY_TYPE, BY_MESSAGE], "wrapped": [BY_TYPE, BY_MESSAGE, BY_WRAPPER]},
    "javascript": {
        "declined": [BY_TYPE, BY_MESSAGE],
        "wrapped": [BY_TYPE, BY_MESSAGE, BY_WRAPPER],
        "nameless": [BY_MESSAGE],
    },
    "dotnet": {"declined": [BY_TYPE, BY_MESSAGE], "wrapped": [BY_TYPE, BY_MESSAGE, BY_WRAPPER]},
    # Java sends no cause.
    "java": {"declined": [BY_TYPE, BY_MESSAGE], "wrapped": [BY_WRAPPER]},
    # Go sends no cause either, but %w copies its message.
    "go": {"declined": [BY_TYPE, BY_MESSAGE], "wrapped": [BY_MESSAGE, BY_WRAPPER]},
}


def durahub(*words):
    command = [DURAHUB, *words, "--endpoint", ENDPOINT, "--output", "json"]
    ended = subprocess.run(command, capture_output=True, text=True)
    assert ended.returncode == 0, f"{words}: {ended.stderr}"
    return json.loads(ended.stdout)


def until(what, condition):
    deadline = time.monotonic() + 90
    while not (value := condition()):
        assert time.monotonic() < deadline, f"this did not happen: {what}"
        time.sleep(0.1)
    return value


def equal(actual, expected, what):
    assert actual == expected, f"{what}: expected {expected}, but got {actual}"


@contextmanager
def worker(folder, **variables):
    with open(folder / "output", "a") as output:
        environment = {**os.environ, "SIGNALS": str(folder), "no_proxy": "*", **variables}
        process = subprocess.Popen([*WORKER, ENDPOINT], stdin=subprocess.PIPE, stdout=output, stderr=output, env=environment)
    try:
        yield
    except AssertionError:
        print((folder / "output").read_text()[-3000:], file=sys.stderr)
        raise
    finally:
        process.kill()
        process.wait()


def start(instance, seller=None):
    durahub("instance", "start", "payout", "--id", instance, "--input", json.dumps(seller or instance))


def step_of(instance):
    return next(iter(durahub("instance", "steps", instance)["items"]), {})


def output_of(instance):
    """Returns None while the instance runs."""
    state = durahub("instance", "get", instance)
    assert state["status"] in ("Pending", "Running", "Completed"), state
    return json.loads(state["output"]) if state["status"] == "Completed" else None


def first_outcome(instance):
    """Waits for the first attempt. Returns "retried", or the output of the instance."""
    return until(
        f"{instance} ends or is retried",
        lambda: "retried" if step_of(instance).get("serverRetries") else output_of(instance),
    )


def output_after_pause(instance):
    def look():
        if (step_of(instance).get("serverRetries") or {}).get("nextAttemptAt"):
            durahub("time", "advance", "5m")
        return output_of(instance)

    return until(f"{instance} ends", look)


def events_of(instance):
    events = durahub("instance", "history", instance)["events"]
    return [sorted(event.keys() - {"timestamp"}) for event in events]


def an_old_worker_lacks_the_activity():
    start("early")
    equal(first_outcome("early"), "retried", "the unknown name")
    durahub("time", "advance", "10m")
    (listed,) = durahub("instance", "list", "retrying:yes")["instances"]
    failure = listed["retrying"]["failure"]
    equal((failure["errorType"], failure.get("isNonRetriable", False)), UNKNOWN_NAME[SDK], "the error for an unknown name")


def payouts_outlast_an_outage(folder):
    start("usual")
    equal(first_outcome("usual"), "paid", "the payout without an outage")

    sellers = ["ann", "bob", "eve"]
    (folder / "outage").touch()
    for seller in sellers:
        start(seller)
        equal(first_outcome(seller), "retried", f"{seller} at the beginning of the outage")
    durahub("time", "advance", "4h")
    for seller in sellers:
        until(f"{seller} is tried again", lambda it=seller: step_of(it)["serverRetries"]["failures"] > 1)
    (folder / "outage").unlink()

    for seller in sellers:
        equal(output_after_pause(seller), "paid", f"{seller} after the outage")
        assert step_of(seller)["attempts"] > 2, step_of(seller)
        equal(events_of(seller), events_of("usual"), f"the history of {seller}")
    payments = [line for line in (folder / "output").read_text().splitlines() if line.startswith("paid ")]
    equal(sorted(payments), sorted(f"paid {it}" for it in ["early", "usual", *sellers]), "the payments")


def an_entry_lets_its_errors_reach_the_code():
    for number, entry in enumerate([BY_TYPE, BY_MESSAGE, BY_WRAPPER]):
        durahub("hub", "rule", "default", "--activity", "pay", "--retry-except", entry)
        for seller, entries in MATCHING_ENTRIES[SDK].items():
            instance = f"{seller}-{number}"
            start(instance, seller)
            equal(first_outcome(instance), "refused" if entry in entries else "retried", f"{seller} with the entry {entry!r}")
            if entry in entries:
                equal(step_of(instance).get("attempts"), None, f"the count of attempts of {instance}")


def main(folder):
    durahub("hub", "rule", "default", "--activity", "*", "--retry-for", "1d")
    with worker(folder, OLD_DEPLOY="1"):
        an_old_worker_lacks_the_activity()
    with worker(folder):
        equal(output_after_pause("early"), "paid", "the payout after the deploy")
        payouts_outlast_an_outage(folder)
        an_entry_lets_its_errors_reach_the_code()


with tempfile.TemporaryDirectory() as signals:
    main(Path(signals))
