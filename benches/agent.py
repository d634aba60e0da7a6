#!/usr/bin/env python3
"""Compares the server's CPU time for an agent: 200 steps with inputs of 10 kB and small results, on the real Python SDK.

Needs the package durabletask-azuremanaged.
"""

import argparse
import logging
import statistics
from collections.abc import Generator
from typing import Any

from compare import address, cpu_seconds, servers
from durabletask.azuremanaged.client import DurableTaskSchedulerClient
from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.task import ActivityContext, OrchestrationContext, Task

STEPS = 200
CONVERSATION = "word " * 2000
# The system counts CPU time in steps of 10 ms, so one agent would be too short.
AGENTS = 3


def think(_: ActivityContext, conversation: str) -> int:
    return len(conversation)


def agent(context: OrchestrationContext, _: None) -> Generator[Task[Any], Any, Any]:
    total = 0
    for _step in range(STEPS):
        total += yield context.call_activity(think, input=CONVERSATION)
    return total


def measure(binary: str) -> float:
    """Returns the server's CPU time for one agent, in milliseconds."""
    server: dict[str, Any] = dict(host_address=f"http://{address(1, 80)}", taskhub="default", token_credential=None, secure_channel=False)
    with servers(binary, 1) as (pids, _), DurableTaskSchedulerWorker(**server) as worker:
        worker.add_orchestrator(agent)
        worker.add_activity(think)
        worker.start()
        client = DurableTaskSchedulerClient(**server)
        before = cpu_seconds(pids)
        for _number in range(AGENTS):
            state = client.wait_for_orchestration_completion(client.schedule_new_orchestration(agent.__name__), timeout=300)
            if state is None or state.serialized_output != str(STEPS * len(CONVERSATION)):
                raise SystemExit(f"an agent has the wrong result: {state}")
        return float(cpu_seconds(pids) - before) * 1000 / AGENTS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("baseline")
    parser.add_argument("candidate")
    parser.add_argument("--pairs", type=int, default=5)
    args = parser.parse_args()

    # The SDK logs each step, and reports the normal stop of a worker as a warning.
    logging.disable(logging.WARNING)
    order, ratios = [args.baseline, args.candidate], []
    for _ in range(args.pairs):
        times = {binary: measure(binary) for binary in order}
        print(f"{times[args.baseline]:.0f} ms for the baseline, {times[args.candidate]:.0f} ms for the candidate", flush=True)
        ratios.append(times[args.candidate] / times[args.baseline])
        order.reverse()
    print(f"ratio {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
