"""Runs the orchestrations and activities until you stop it."""

import logging
import signal
import time

from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker

from . import activities, patterns
from .connection import connection
from .order import order
from .subscription import bill, subscription
from .undo import undo_order


def add_patterns(worker: DurableTaskSchedulerWorker) -> None:
    worker.add_orchestrator(patterns.total_price)
    worker.add_orchestrator(patterns.quote)
    worker.add_orchestrator(patterns.notify)
    worker.add_orchestrator(patterns.review)
    worker.add_orchestrator(patterns.trip)
    worker.add_orchestrator(patterns.track_parcel)
    worker.add_orchestrator(patterns.reserve)
    worker.add_orchestrator(patterns.daily_report)
    worker.add_orchestrator(subscription)
    worker.add_entity(patterns.Stock)
    worker.add_activity(patterns.get_price)
    worker.add_activity(patterns.send_sms)
    worker.add_activity(patterns.send_mail)
    worker.add_activity(patterns.book)
    worker.add_activity(patterns.release)
    worker.add_activity(patterns.is_delivered)
    worker.add_activity(bill)


def main() -> None:
    logging.disable(logging.INFO)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with DurableTaskSchedulerWorker(**connection()) as worker:
        worker.add_orchestrator(order)
        worker.add_orchestrator(undo_order)
        worker.add_activity(activities.charge)
        worker.add_activity(activities.refund)
        worker.add_activity(activities.ship)
        add_patterns(worker)
        worker.start()
        print("The worker is running.")
        try:
            while True:
                time.sleep(60)
        except KeyboardInterrupt:
            print("The worker stops after its running activities.")


if __name__ == "__main__":
    main()
