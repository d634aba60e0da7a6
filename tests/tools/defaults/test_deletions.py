"""Nothing is deleted or skipped by mistake with default settings."""

import time
from datetime import datetime, timedelta, timezone

import pytest
from default_rig import DefaultHub
from durabletask import task
from durabletask.extensions import history_export
from rig import until

USAGE = 2
# A step of the retention deletes this many instances of a partition.
RETENTION_STEP = 256


def order(ctx, _):
    yield ctx.call_activity("charge")
    yield ctx.call_activity("ship")


def packed_order(ctx, _):
    yield ctx.call_activity("charge")
    yield ctx.wait_for_external_event("packed")
    yield ctx.call_activity("ship")


def undo(ctx, _):
    yield ctx.call_activity("refund")


def declined(ctx, _):
    raise ValueError


def quick(ctx, _):
    return "done"


def test_corrected_retention_stops_deleting(cleanup, tmp_path):
    hub, stored = DefaultHub(cleanup, tmp_path, f"--data-dir={tmp_path / 'data'}", "--partitions=1"), 6000

    def completed():
        return hub.rest("GET", "/count?q=status:completed")["count"]

    for _ in range(stored // 1000):
        hub.run("bench sequence --task-hub default --instances 1000 --activities 1 --keep")
    # A command would take longer to start than a step of the retention.
    hub.rest("PATCH", "/settings", {"keep-completed": "1s"})
    until(lambda: completed() < stored)
    hub.rest("PATCH", "/settings", {"keep-completed": "365d"})
    corrected = completed()
    assert corrected > 2 * RETENTION_STEP, "the correction came too late to show anything"
    # A later pass shows that the one before has ended.
    hub.run("hub set default --keep-terminated 1s --yes")
    hub.run("instance start nobody --id marker")
    hub.run("instance terminate marker")
    until(lambda: hub.status("marker") is None)
    assert corrected - completed() <= RETENTION_STEP


def deploy_with_receipts(hub, *orchestrators):
    def charge(*_):
        hub.ledger.effects.append("charge")
        return f"receipt-{len(hub.ledger.of('charge'))}."

    hub.ledger.down.add("ship")
    hub.add_worker([order, *orchestrators], [charge, "ship"])


def receipts(hub):
    """The numbers of the receipts that the executions of `order` show."""
    histories = [hub.run(f"instance history order --execution {it['executionId']} --output json") for it in hub.executions("order")]
    return [int(it.split("receipt-")[1].split(".")[0]) for it in histories]


@pytest.mark.parametrize("replacement", ["start", "restart"])
def test_replaced_failed_run_stays_readable(hub, replacement):
    deploy_with_receipts(hub)
    hub.start(order, "order")
    assert hub.end("order") == "failed"
    hub.ledger.down.clear()
    if replacement == "start":
        hub.start(order, "order")
    else:
        hub.client.restart_orchestration("order")
    assert (hub.end("order"), receipts(hub)) == (None, [1, 2])


def test_retry_of_a_parent_keeps_the_first_and_the_last_twenty_runs(hub):
    def basket(ctx, _):
        policy = task.RetryPolicy(first_retry_interval=timedelta(milliseconds=1), max_number_of_attempts=25)
        yield ctx.call_sub_orchestrator(order, instance_id="order", retry_policy=policy)

    deploy_with_receipts(hub, basket)
    hub.start(basket, "basket")
    assert (hub.end("basket"), receipts(hub)) == ("failed", [1, *range(6, 26)])


def test_replaced_run_has_its_own_retention(hub):
    deploy_with_receipts(hub, quick)
    hub.start(order, "order")
    assert hub.end("order") == "failed"
    hub.ledger.down.clear()
    hub.start(order, "order")
    hub.end("order")
    hub.run("hub set default --keep-completed 1s --yes")
    for _ in range(2):
        hub.start(quick, "marker")
        until(lambda: hub.status("marker") is None)
    assert receipts(hub) == [1, 2]
    hub.run("hub set default --keep-failed 1s --yes")
    until(lambda: hub.status("order") is None)


def payouts(ctx, _):
    yield ctx.call_activity("pay", input=ctx.instance_id)


def test_new_schedule_waits_for_a_slow_run_and_warns(hub):
    def payouts(ctx, _):
        yield ctx.call_activity("pay", input=ctx.instance_id)
        if hub.ledger.effects[0] == f"pay {ctx.instance_id}":
            yield ctx.wait_for_external_event("approval")

    hub.add_worker([payouts], ["pay"])
    hub.run("schedule create payouts --every 10m --start payouts")
    hub.skip("10m")
    until(lambda: hub.ledger.effects)
    for _ in range(4):
        hub.skip("10m")
    assert "delayed 4 runs" in hub.run("schedule get payouts")
    hub.send(hub.ledger.effects[0].removeprefix("pay "), "approval")
    until(lambda: hub.count("name:payouts status:completed") >= 5)
    assert "delayed" not in hub.run("schedule get payouts")


def test_stored_schedule_keeps_its_overlap_if_its_file_omits_it(hub):
    hub.run("schedule create old --every 1h --start payouts --overlap skip")
    hub.apply("".join(f'[schedules.{it}]\nevery = "2h"\nstart = "payouts"\n' for it in ("old", "new")))
    overlaps = [line for line in hub.run("hub export default").splitlines() if line.startswith("overlap")]
    assert overlaps == ['overlap = "wait"', 'overlap = "skip"']


def test_backfill_counts_only_the_runs_that_it_starts(hub):
    hub.add_worker([payouts], ["pay"])
    hub.run("schedule create bill --every 1d --start payouts")
    backfill = "schedule backfill bill --from 2025-01-01T12:00:00Z --to 2025-01-02T12:00:00Z"
    assert hub.json(backfill)["started"] == 1
    until(lambda: hub.find("status:completed"))
    assert "runs started: 1" not in hub.run(backfill, None)


def test_deadline_begins_afresh_after_a_restore(stored_hub, tmp_path):
    hub, deadline, code = stored_hub, 6, ([packed_order, undo], ["charge", "ship", "refund"])
    hub.add_worker(*code)
    hub.compensate(packed_order, undo, ["cancel"])
    hub.rule(f"--orchestration packed_order --deadline {deadline}s")
    for it in ("shipped", "forgotten"):
        hub.start(packed_order, it)
    expiry = time.monotonic() + deadline
    for it in ("shipped", "forgotten"):
        hub.await_step(it, name="charge", state="completed")
    hub.run(f"backup --to {tmp_path / 'backups'}")
    hub.stop()
    assert hub.ledger.of("refund") == [], "the backup came too late to show anything"
    until(lambda: time.monotonic() > expiry)

    hub.offline(f"restore --from {tmp_path / 'backups'} --data-dir {tmp_path / 'restored'}")
    hub.serve(f"--data-dir={tmp_path / 'restored'}")
    hub.add_worker(*code)
    hub.send("shipped", "packed")
    assert hub.end("shipped") is None
    assert (hub.end("forgotten"), hub.ledger.of("refund")) == ("terminated", ["refund"])


def end_orders(hub, count):
    for number in range(count):
        hub.start(quick, f"order-{number}")
        hub.end(f"order-{number}")


def test_export_that_stops_only_at_an_empty_page_gets_each_id_once(hub):
    """R2.83: the exports of .NET, JavaScript and Java page in this way."""
    hub.add_worker([quick])
    end_orders(hub, 25)
    ids, key = [], None
    while (page := hub.client.list_instance_ids(page_size=10, continuation_token=key)).items:
        ids, key = ids + page.items, page.continuation_token
        assert key, "a page with ids has no key"
    assert ids == [f"order-{it}" for it in range(25)]


def test_continuous_export_writes_each_history_once(hub, monkeypatch):
    written = []

    class Writer:
        def write(self, *, instance_id, **_):
            written.append(instance_id)

    monkeypatch.setattr(history_export.orchestrator, "_CONTINUOUS_IDLE_DELAY_OVERRIDE", timedelta(milliseconds=100))
    export, worker, began = history_export.ExportHistoryClient(hub.client, Writer()), hub.new_worker(), datetime.now(timezone.utc)
    worker.add_orchestrator(quick)
    export.register_worker(worker)
    worker.start()
    end_orders(hub, 5)
    destination, mode = history_export.ExportDestination(container="archive"), history_export.ExportMode.CONTINUOUS
    export.create_job(history_export.ExportJobCreationOptions(completed_time_from=began, destination=destination, mode=mode))
    until(lambda: "order-4" in written)
    hub.start(quick, "order-5")
    until(lambda: "order-5" in written)
    assert sorted(it for it in written if it.startswith("order")) == [f"order-{it}" for it in range(6)]


def test_file_of_init_keeps_failed_instances_and_needs_no_consent_while_empty(cleanup, tmp_path):
    hub = DefaultHub(cleanup, tmp_path, "--ephemeral", "--retention-failed=1s")
    text = hub.run("hub init default")
    hub.apply(text)
    hub.add_worker([declined, quick])
    hub.start(declined, "order")
    assert hub.end("order") == "failed"
    assert "add --yes" in hub.apply(text.replace('"30d"', '"1s"'), code=USAGE)
    hub.run("hub set default --keep-completed 1s --yes")
    for _ in range(2):
        hub.start(quick, "marker")
        until(lambda: hub.status("marker") is None)
    assert hub.status("order") == "failed"
