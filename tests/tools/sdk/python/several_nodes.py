"""A client and a worker that know several nodes. `tests/tools/sdk/several_nodes.rs` runs this program.

For each line on standard input, the program runs one orchestration and prints "completed".
"""

import argparse
import sys

from durabletask.azuremanaged.client import DurableTaskSchedulerClient
from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.grpc_options import GrpcChannelOptions


def repeat(_, text):
    return text


def echo(ctx, text):
    return (yield ctx.call_activity(repeat, input=text))


parser = argparse.ArgumentParser()
parser.add_argument("--endpoint", required=True)
parser.add_argument("--task-hub", required=True)
parser.add_argument("--authority")
args = parser.parse_args()

server = dict(host_address=args.endpoint, taskhub=args.task_hub, token_credential=None, secure_channel=False)
if args.authority:
    server["channel_options"] = GrpcChannelOptions(raw_options=[("grpc.default_authority", args.authority)])

with DurableTaskSchedulerWorker(**server) as worker:
    worker.add_orchestrator(echo)
    worker.add_activity(repeat)
    worker.start()
    client = DurableTaskSchedulerClient(**server)
    for _ in sys.stdin:
        instance = client.schedule_new_orchestration(echo, input="hello")
        state = client.wait_for_orchestration_completion(instance, timeout=60)
        assert state.serialized_output == '"hello"', state
        print("completed", flush=True)
