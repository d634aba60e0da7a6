"""A deploy breaks some subscriptions on three nodes. Their customers go on sending events, and the fixed deploy is the whole repair.

`ADDRESSES` lists nine free addresses for the nodes.
"""

import json
import logging
import os
import subprocess
import time
from datetime import timedelta

import pytest
from durabletask.azuremanaged.client import DurableTaskSchedulerClient
from examples.processes import Durahub, until
from rig import DURAHUB, LIMIT, environment
from subscriptions import EPOCH, PERIOD_SECONDS, Calendar

PERIOD = timedelta(seconds=PERIOD_SECONDS)

# The number of subscriptions, the number of those with the plan `legacy`, and the real length of a period in seconds.
SIZES = {"python": (300, 50, 15), "javascript": (40, 20, 5), "java": (40, 20, 5)}


def apply(file, cluster):
    command = [DURAHUB, "hub", "apply", file, "--yes", f"--endpoint={cluster.grpc_url}"]
    ended = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=LIMIT)
    assert ended.returncode == 0 or "finish the upgrade" in ended.stderr, ended
    return ended.returncode == 0


@pytest.fixture
def cluster(tmp_path, cleanup):
    cluster = Durahub(DURAHUB, os.environ["ADDRESSES"].split(), False, tmp_path)
    for node in cluster.nodes:
        node.start()
        cleanup.callback(node.kill)
    for node in cluster.nodes:
        node.wait_until_ready()
    file = tmp_path / "hub.toml"
    file.write_bytes(subprocess.check_output([DURAHUB, "hub", "init"], env=environment()))
    until("the nodes know the versions of each other", lambda: apply(file, cluster))
    return cluster


@pytest.fixture
def client(cluster, cleanup):
    client = DurableTaskSchedulerClient(
        host_address=cluster.grpc_url, taskhub="default", token_credential=None, logger=logging.getLogger("sdk")
    )
    cleanup.callback(client.close)
    return client


def first_period_after(calendar, moment):
    due = EPOCH
    while calendar.beginning(due) <= moment:
        due += PERIOD
    return due


def periods_before(end):
    return [EPOCH + number * PERIOD for number in range((end - EPOCH) // PERIOD)]


def test_fixed_deploy_loses_no_event_and_bills_nobody_who_has_left(cluster, client, workers, sdk):
    count, broken_count, period_seconds = SIZES[sdk]
    customers = [f"customer-{it:03}" for it in range(count)]
    broken, healthy = customers[:broken_count], customers[broken_count:]
    leaving, upgrading, staying = customers[:10], customers[10:15], customers[10:]
    endpoint = cluster.grpc_url.removeprefix("http://")
    workers.calendar = calendar = Calendar(int(time.time()), PERIOD_SECONDS // period_seconds)
    sent = {it: [] for it in customers}

    def change_plan(customer, plan):
        sent[customer].append(f"change-{len(sent[customer])}")
        client.raise_orchestration_event(customer, "change", data={"id": sent[customer][-1], "plan": plan})

    def have_paid(group, due):
        bills = workers.bills()
        return all(due in bills[it] for it in group)

    workers.deploy("good", endpoint)
    for customer in customers:
        account = {"plan": "legacy" if customer in broken else "basic", "due": str(EPOCH)}
        client.schedule_new_orchestration("subscription", instance_id=customer, input=account)
    until("all have paid their first period", lambda: have_paid(customers, EPOCH))

    workers.deploy("broken", endpoint)
    until("the plan legacy is held", lambda: sorted(cluster.instances("held:yes")) == broken)
    for customer in leaving[5:] + upgrading:
        change_plan(customer, "plus")
    for customer in leaving:
        change_plan(customer, "cancelled")
    for customer in upgrading:
        change_plan(customer, "pro")
    next_period = first_period_after(calendar, time.time())

    # The worker and the client use the first node, and the lists use the last one.
    cluster.nodes[1].kill()
    until("the other plans renew with two nodes", lambda: have_paid(healthy, next_period))
    assert sorted(cluster.instances("held:yes")) == broken
    assert not any(next_period in workers.bills()[it] for it in broken)

    workers.deploy("good", endpoint)
    until("all who stay have caught up", lambda: have_paid(staying, next_period))
    until("the others have left", lambda: sorted(cluster.instances("status:completed")) == leaving)
    assert (sorted(cluster.instances("status:running")), cluster.instances("held:yes")) == (staying, [])

    bills = workers.bills()
    for customer in customers:
        periods = sorted(bills[customer])
        assert periods == periods_before(periods[-1] + PERIOD), f"{customer} has skipped a period"
        # The kills can repeat an attempt, but only with the same key and the same plan.
        assert all(len(set(plans)) == 1 for plans in bills[customer].values()), customer
    for customer in leaving:
        assert max(bills[customer]) < next_period, f"{customer} has paid for a period that began after the cancellation"
    for customer in upgrading:
        assert (bills[customer][EPOCH][0], bills[customer][next_period][0]) == ("legacy", "pro"), customer
    for customer in leaving + upgrading:
        # A new generation has no custom status until its first turn.
        status = until("a status", lambda it=customer: client.get_orchestration_state(it).serialized_custom_status)
        assert json.loads(status)["changes"] == sent[customer], customer
