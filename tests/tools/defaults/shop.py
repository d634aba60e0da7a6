"""One version of a shop's worker: `shop.py VERSION ENDPOINT`. `rolling_deploy.rs` describes the versions."""

import os
import sys

from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker

version, endpoint = sys.argv[1:]


def activity(name):
    def run(_, order):
        os.write(1, f"run {name} {order}\n".encode())

    run.__name__ = name
    return run


def order(ctx, _):
    if version == "changed":
        yield ctx.call_activity("screen", input=ctx.instance_id)
    yield ctx.call_activity("charge", input=ctx.instance_id)
    extra = yield ctx.wait_for_external_event("extra")
    yield ctx.call_activity(extra, input=ctx.instance_id)
    yield ctx.wait_for_external_event("packed")
    yield ctx.call_activity("ship", input=ctx.instance_id)


worker = DurableTaskSchedulerWorker(host_address=endpoint, taskhub="default", token_credential=None, secure_channel=False)
worker.add_orchestrator(order)
for name in ["charge", "ship"] + ([] if version == "old" else ["insure", "screen"]):
    worker.add_activity(activity(name))
worker.start()
os.write(1, b"started\n")
sys.stdin.read()
worker.stop()
