"""Plays customers, a payment service and an operator against the shop, and then checks the rules of `rules.py`.

The seed decides the requests and the fault of each round. Within a round, they run at the same time.
"""

import argparse
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

from .clients import act_as_customer, send_report
from .plan import DAY, ORDER_ROUNDS, REPEAT_ROUNDS, Order, Report, plan_order
from .processes import Durahub, Process, until
from .rules import Activity, violations
from .services import Services


class Run:
    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        self.random = Random(options.seed)
        # The shop waits one day for a missing order, so this case needs skipped time.
        self.orders = [plan_order(self.random, number, options.ephemeral) for number in range(options.orders)]
        self.reports = [report for order in self.orders for report in order.reports]
        self.kills: Counter[Activity] = Counter()
        self.services = Services()
        self.address, *addresses = options.addresses
        self.hub = Durahub(options.program, addresses, options.ephemeral, folder)
        variables = {
            "GRPC_URL": self.hub.grpc_url,
            "REST_URL": self.hub.rest_url,
            "TASK_HUB": "default",
            "SERVICES_URL": self.services.url,
            "PORT": self.address.split(":")[1],
        }
        command = [sys.executable, "-m", options.shop]
        self.shop = Process(command, variables, f"http://{self.address}/", folder / "shop.log")

    def plan_faults(self) -> dict[int, tuple[str, Process]]:
        faults = [("freeze", self.hub.nodes[0]), ("restart", self.shop), ("kill", self.shop)]
        if not self.hub.is_ephemeral:
            faults += [("restart", self.random.choice(self.hub.nodes))]
            faults += [("kill", node) for node in self.hub.nodes]
        return dict(zip(self.random.sample(range(2, ORDER_ROUNDS + 2), len(faults)), faults))

    def place_extra_order(self, now: int) -> Report:
        """Makes sure that a fault meets a payment. Returns its only report, which is never sent after an answer."""
        name = f"extra{now}"
        report = Report(name, name, name, first_round=now, answers_to_lose=0, extra_rounds=[], is_resent=False)
        order = Order(name, place_round=now, reports=[report])
        self.orders.append(order)
        self.reports.append(report)
        act_as_customer(self.address, order, now)
        return report

    @contextmanager
    def running_activities(self, now: int) -> Iterator[None]:
        """Keeps all activities running, and waits until there is at least one."""
        report = self.place_extra_order(now)
        with self.services.delay_answers():
            until(f"{report.order} is paid", lambda: send_report(self.address, report, now))
            until("an activity runs", self.services.has_request.is_set)
            yield

    def restart(self, process: Process, now: int) -> None:
        """A deploy or a planned restart must repeat no activity."""
        with self.running_activities(now):
            process.child.terminate()
            time.sleep(0.5)  # The stop begins while activities run.
        process.start_again()

    def kill(self, process: Process, now: int) -> None:
        # No activity gets an answer between the two reads. So one of them finds each activity that is open at the kill.
        with self.running_activities(now):
            before = self.hub.open_activities()
            process.kill()
            process.start_again()
            self.kills.update(before | self.hub.open_activities())

    def cancel_while_picking(self) -> None:
        """No other activity may run. Then the cancel comes before the shipment, so the shop must refund."""
        with self.running_activities(-1):
            order = self.orders[-1]
            order.cancel_round = -1
            act_as_customer(self.address, order, -1)
        order.is_cancelled = True

    def play_round(self, now: int, fault: str | None, process: Process) -> None:
        due = [report for report in self.reports if report.is_due(now)]
        self.random.shuffle(due)
        orders = [order for order in self.orders if now in (order.place_round, order.cancel_round)]
        print(f"round {now}: {len(due)} reports, {len(orders)} customers", flush=True)
        if fault == "freeze":
            due.append(self.place_extra_order(now))
            self.hub.run("hub", "set", "default", "--frozen=yes")

        with ThreadPoolExecutor(4) as senders, ThreadPoolExecutor(8) as customers:
            visits = [customers.submit(act_as_customer, self.address, order, now) for order in orders]
            deliveries = [senders.submit(send_report, self.address, report, now) for report in due]
            try:
                wait(deliveries[: len(deliveries) // 2])
                if fault == "restart":
                    self.restart(process, now)
                elif fault == "kill":
                    self.kill(process, now)
                elif fault == "freeze":
                    wait(deliveries)
                    self.hub.run("hub", "unfreeze", "default")
                for request in visits + deliveries:
                    request.result()
            finally:
                customers.shutdown(cancel_futures=True)

    def has_finished(self) -> bool:
        self.hub.pass_time(1)
        running = [f"name:{name} status:pending,running" for name in ("handle_payment", "undo_payment")]
        return not any(map(self.hub.instances, running)) and not self.hub.open_activities()

    def play(self) -> None:
        faults = self.plan_faults()
        end = max(report.first_round for report in self.reports) + REPEAT_ROUNDS + 1
        self.cancel_while_picking()
        for now in range(end):
            fault, process = faults.get(now, (None, self.shop))
            if fault:
                print(f"round {now}: {fault} ({process.log.stem})")
            self.play_round(now, fault, process)
            self.hub.pass_time(1)
        until("all payments are handled", self.has_finished)

        # After five days, only the shop's own state knows a payment.
        self.hub.pass_time(5 * DAY)
        until("retention deletes the instances", lambda: not self.hub.instances("status:completed,terminated"))
        for report in self.reports:
            if report.is_resent:
                send_report(self.address, report, end)
        until("the late reports are handled", self.has_finished)

    def check(self) -> list[str]:
        effects = self.services.effects
        actions = Counter(effect.action for effect in set(effects))
        print(f"{len(self.orders)} orders, {sum(order.is_cancelled for order in self.orders)} cancelled")
        print(f"{len({report.payment for report in self.reports})} payments in {len(self.reports)} reports")
        print(f"{actions['ship']} shipped, {actions['refund']} refunded, {len(self.services.refused)} requests refused")
        print(f"{self.kills.total()} activities open at a kill, {len(effects) - actions.total()} repetitions")
        failures = [f"an orchestration has failed: {instance}" for instance in self.hub.instances("status:failed")]
        return [*failures, *violations(self.orders, effects, self.kills)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", help="the path of durahub")
    parser.add_argument("addresses", nargs="+", help="free addresses: one for the shop, and three for each node")
    parser.add_argument("--ephemeral", action="store_true", help="skip time, and restart no node")
    parser.add_argument("--shop", default="examples.shop", help="the module of the shop")
    parser.add_argument("--orders", type=int, default=40)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--folder", help="an empty folder in which the logs and the data stay")
    options = parser.parse_args()

    print(f"seed {options.seed}")
    with ExitStack() as cleanup:
        folder = options.folder or cleanup.enter_context(tempfile.TemporaryDirectory(prefix="durahub-shop-"))
        run = Run(options, Path(folder))
        for processes in (run.hub.nodes, [run.shop]):
            for process in processes:
                process.start()
                cleanup.callback(process.kill)
            for process in processes:
                process.wait_until_ready()
        run.hub.run("hub", "apply", "examples/shop/hub.toml", "--wait=1m")
        # The file would override the short retention of the nodes.
        run.hub.run("hub", "set", "default", "--keep-completed=default", "--keep-terminated=default")
        run.play()
        problems = run.check()
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
