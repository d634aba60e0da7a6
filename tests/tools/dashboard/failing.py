"""A fast worker that fails every orchestration. It prints `run INSTANCE EXECUTION` before each answer.

Usage: failing.py ENDPOINT TASK_HUB. The worker ends with its server.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
from durabletask.internal import orchestrator_service_pb2 as pb
from durabletask.internal.orchestrator_service_pb2_grpc import TaskHubSidecarServiceStub

server = TaskHubSidecarServiceStub(grpc.insecure_channel(sys.argv[1]))
metadata = [("taskhub", sys.argv[2])]
failure = {"orchestrationStatus": pb.ORCHESTRATION_STATUS_FAILED, "failureDetails": {"errorType": "Broken"}}
pool = ThreadPoolExecutor(16)
print("ready", flush=True)
for item in server.GetWorkItems(pb.GetWorkItemsRequest(maxConcurrentOrchestrationWorkItems=100), metadata=metadata):
    if item.HasField("orchestratorRequest"):
        turn = item.orchestratorRequest
        print("run", turn.instanceId, turn.executionId.value, flush=True)
        answer = pb.OrchestratorResponse(instanceId=turn.instanceId, completionToken=item.completionToken)
        answer.actions.add(completeOrchestration=failure)
        pool.submit(server.CompleteOrchestratorTask, answer, metadata=metadata)
