"""A worker that copies the name and the input of an orchestration into every name and payload that a worker can set.

The worker uses the protocol directly, because the SDK allows only JSON payloads and valid times. The tag `end` chooses
how an orchestration ends; without it, the orchestration keeps waiting. With `end=retried`, it has only two activities, and the
second one always fails.

Usage: hostile.py ENDPOINT TASK_HUB [TOKEN]
"""

import json
import os
import sys
import threading
import uuid

import grpc
from durabletask.internal import orchestrator_service_pb2 as pb
from durabletask.internal.orchestrator_service_pb2_grpc import TaskHubSidecarServiceStub

MARKUP = "\"'><img src=x onerror=alert(1)>" + "w" * 500
METADATA = [("taskhub", sys.argv[2]), ("workerid", MARKUP), ("x-user-agent", MARKUP)]
METADATA += [("authorization", f"Bearer {token}") for token in sys.argv[3:]]
EARLIEST, LATEST = dict(seconds=-(2**63)), dict(seconds=2**63 - 1, nanos=999_999_999)
STUB = TaskHubSidecarServiceStub(grpc.insecure_channel(sys.argv[1], [("grpc.max_receive_message_length", -1)]))


def value(text):
    return dict(value=text)


def failure(kind, text, depth=1):
    inner = failure(kind[:100], text[:100], depth - 1) if depth else None
    return dict(errorType=kind, errorMessage=text[:300_000], stackTrace=value(text[:300_000]), innerFailure=inner)


def first_actions(instance, name, text):
    short, entity = value(text[:20_000]), f"@thing@{instance[:80]}"
    call = dict(name=name, version=value(name), input=short)

    def operation(kind, target, **more):
        fields = dict(requestId=str(uuid.uuid4()), operation=name, input=short, targetInstanceId=value(target), **more)
        return dict(sendEntityMessage={kind: fields})

    lock = dict(criticalSectionId=name, lockSet=[entity], parentInstanceId=value(instance))
    return [
        *[dict(scheduleTask=dict(call, tags={name: name})) for _ in ["completes", "fails", "is refused", "stays open"]],
        dict(createSubOrchestration=dict(call, instanceId=f"{instance[:80]}/..", tags=dict(end="failed"))),
        dict(createTimer=dict(fireAt=EARLIEST)),
        dict(createTimer=dict(fireAt=LATEST)),
        dict(sendEvent=dict(instance=dict(instanceId=instance), name=name, data=short)),
        operation("entityOperationCalled", entity, parentInstanceId=value(instance)),
        operation("entityOperationSignaled", entity, scheduledTime=LATEST),
        operation("entityOperationSignaled", f"@schedule@{instance[:80]}"),
        dict(sendEntityMessage=dict(entityLockRequested=lock)),
    ]


def run_orchestrator(request, token):
    events = [*request.pastEvents, *request.newEvents]
    start = next(event.executionStarted for event in events if event.HasField("executionStarted"))
    text, actions = start.input.value, []
    if start.tags.get("end") == "completed":
        actions = [dict(completeOrchestration=dict(orchestrationStatus=1, result=value(text)))]
    elif start.tags.get("end") == "failed":
        # Protobuf refuses messages with more than 100 levels.
        details = failure(start.name, text, depth=90)
        actions = [dict(completeOrchestration=dict(orchestrationStatus=3, failureDetails=details))]
    elif not request.pastEvents:
        actions = first_actions(request.instanceId, start.name, text)
        actions = actions[:2] if start.tags.get("end") == "retried" else actions
    actions = [dict(action, id=number) for number, action in enumerate(actions)]
    answer = dict(instanceId=request.instanceId, actions=actions, customStatus=value(text), completionToken=token)
    STUB.CompleteOrchestratorTask(pb.OrchestratorResponse(**answer), metadata=METADATA)


def run_activity(request, token):
    text = request.input.value
    errors = [dict(failureDetails=failure(kind, text)) for kind in [request.name, "ActivityNotRegisteredError"]]
    results = [dict(result=value(text)), *errors]
    if request.taskId < len(results):
        task = dict(instanceId=request.orchestrationInstance.instanceId, taskId=request.taskId, completionToken=token)
        STUB.CompleteActivityTask(pb.ActivityResponse(**task, **results[request.taskId]), metadata=METADATA)


def run_entity(request, token):
    operations = [getattr(event, event.WhichOneof("eventType")) for event in request.operationRequests]
    name, state = operations[0].operation, operations[0].input.value
    if request.instanceId.startswith("@schedule@"):
        times = dict(LastRunAt="+292277026596-12-04T15:30:07Z", NextRunAt="-292277022657-01-27T08:29:52Z")
        settings = dict(OrchestrationName=name, Interval=name, OrchestrationInput=state)
        state = json.dumps(dict(Status=1, ScheduleConfiguration=settings, **times))
    results = [dict(success=dict(result=operation.input)) for operation in operations]
    answer = pb.EntityBatchResult(results=results, entityState=value(state), completionToken=token)
    STUB.CompleteEntityTask(answer, metadata=METADATA)


def main():
    threading.Thread(target=lambda: (os.read(0, 1), os._exit(0)), daemon=True).start()
    slots = {f"maxConcurrent{kind}WorkItems": 2**31 - 1 for kind in ["Orchestration", "Activity", "Entity"]}
    # The second stream only adds hostile names to the page of the workers.
    filters = {kind: [dict(name=MARKUP + "\u202e")] for kind in ["orchestrations", "activities", "entities"]}
    requests = [pb.GetWorkItemsRequest(**slots, workItemFilters=it) for it in [None, filters]]
    streams = [STUB.GetWorkItems(request, metadata=METADATA) for request in requests]
    print("ready", flush=True)
    handlers = dict(orchestratorRequest=run_orchestrator, activityRequest=run_activity, entityRequestV2=run_entity)
    for item in streams[0]:
        if (kind := item.WhichOneof("request")) in handlers:
            handlers[kind](getattr(item, kind), item.completionToken)


main()
