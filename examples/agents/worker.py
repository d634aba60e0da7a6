"""The main loop of each worker in this directory."""

import signal
import time
from contextlib import suppress

from durabletask.worker import TaskHubGrpcWorker


def run_until_stopped(worker: TaskHubGrpcWorker) -> None:
    """After Ctrl+C or SIGTERM, the worker first completes its running work."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # The agents can share a task hub, because each worker asks only for its own names.
    worker.use_work_item_filters()
    with worker, suppress(KeyboardInterrupt):
        worker.start()
        print("The worker is running.", flush=True)
        while True:
            time.sleep(60)
