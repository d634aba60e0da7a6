"""A worker of the Python SDK that runs in the process of the cases. It writes their journals, and answers only when a case says so."""

import json
import threading
from collections import Counter
from concurrent.futures import Future

from durabletask.azuremanaged.worker import DurableTaskSchedulerWorker
from durabletask.grpc_options import GrpcChannelOptions, GrpcWorkerResiliencyOptions
from durabletask.internal import orchestrator_service_pb2 as wire
from durabletask.internal.exceptions import AbandonOrchestrationError
from durabletask.worker import ConcurrencyOptions

from race_code import ORCHESTRATORS, RETRIED, SERVICES, Code
from race_journal import Answer, Attempt, Journal, Request, Turn

# Each attempt occupies a thread until its answer, and so does each of its copies after a kill.
THREADS = 64
BEGINNINGS = ("taskScheduled", "subOrchestrationInstanceCreated")
RESULTS = ("taskCompleted", "taskFailed", "subOrchestrationInstanceCompleted", "subOrchestrationInstanceFailed")


class Scene:
    """What a case shares with its worker."""

    def __init__(self, prefix, program):
        self.prefix, self.root, self.program = prefix, f"{prefix}main", program
        self.journal = Journal()
        self.is_fixed = False
        # If set, the turns of the root wait for its result, which says whether the worker gives them back.
        self.slow_turn = None
        self.lock, self.answers, self.is_over = threading.Lock(), {}, False

    def await_answer(self, attempt):
        answer = Future()
        with self.lock:
            if self.is_over:
                return ""
            self.answers[self.journal.add(attempt)] = answer
        return answer.result()

    def open_attempts(self):
        with self.lock:
            return sorted(self.answers, key=lambda it: (it.request.what, it.at))

    def answer(self, attempt, error="", has_effect=True):
        """Answers the copies of this attempt too."""
        with self.lock:
            for copy in [it for it in self.answers if (it.request, it.execution) == (attempt.request, attempt.execution)]:
                self.journal.add(Answer(copy, error, has_effect))
                self.answers.pop(copy).set_result(error)

    def close(self):
        with self.lock:
            self.is_over = True
            for answer in self.answers.values():
                answer.set_result("")


class Worker(DurableTaskSchedulerWorker):
    """Serves one case at a time. With `hides_ends`, it imitates .NET."""

    orchestrators = ORCHESTRATORS

    def __init__(self, endpoint, hub, hides_ends):
        super().__init__(
            host_address=endpoint,
            taskhub=hub,
            token_credential=None,
            secure_channel=False,
            channel_options=GrpcChannelOptions(raw_options=[("grpc.primary_user_agent", "grpc-dotnet/2.0")] * hides_ends),
            resiliency_options=GrpcWorkerResiliencyOptions(reconnect_backoff_cap_seconds=1),
            concurrency_options=ConcurrencyOptions(maximum_thread_pool_workers=THREADS),
        )
        self.hides_ends, self.scene, self.current = hides_ends, None, threading.local()
        for name, function in self.orchestrators.items():
            self.add_orchestrator(self.orchestrator(name, function))
        for service in SERVICES:
            self.add_activity(self.activity(service))
            self.add_activity(self.activity(RETRIED + service))

    def scene_of(self, instance):
        """Returns None for the remains of an earlier case."""
        scene = self.scene
        return scene if scene and instance.startswith(scene.prefix) else None

    def orchestrator(self, name, function):
        def run(context, data):
            return (yield from function(Code(context, self.current.scene, self.current.turn), data))

        run.__name__ = name
        return run

    def activity(self, name):
        def run(context, data):
            request = Request(**data)
            scene = self.scene_of(context.orchestration_id)
            error = scene and scene.await_answer(Attempt(context.orchestration_id, self.current.execution, name, request))
            if error:
                raise ConnectionError(f"{request.token} is {error}")

        run.__name__ = name
        return run

    def _execute_activity(self, request, *arguments):
        self.current.execution = request.orchestrationInstance.executionId.value
        super()._execute_activity(request, *arguments)

    def _get_orchestrator_response(self, request, token):
        scene = self.scene_of(request.instanceId)
        if not scene:
            return completion(request, token)
        slow_turn = scene.slow_turn
        if request.instanceId == scene.root and slow_turn and slow_turn.result():
            raise AbandonOrchestrationError
        self.current.scene, self.current.turn = scene, new_turn(request)
        response = super()._get_orchestrator_response(request, token)
        if self.hides_ends:
            hide_end(request, response)
        generate_child_ids(request, response, scene.program.child_ids)
        scene.journal.add(with_actions(self.current.turn, response))
        return response


def completion(request, token):
    end = wire.CompleteOrchestrationAction(orchestrationStatus=wire.ORCHESTRATION_STATUS_COMPLETED)
    action = wire.OrchestratorAction(completeOrchestration=end)
    return wire.OrchestratorResponse(instanceId=request.instanceId, completionToken=token, actions=[action])


def kind_of(event):
    return event.WhichOneof("eventType")


def history_of(request):
    return [*request.pastEvents, *request.newEvents]


def execution_of(request):
    start = next(it.executionStarted for it in history_of(request) if it.HasField("executionStarted"))
    return start.orchestrationInstance.executionId.value


def new_turn(request):
    inputs = [kind_of(it) for it in request.newEvents if not it.HasField("orchestratorStarted")]
    return Turn(
        request.instanceId,
        execution_of(request),
        is_first="executionStarted" in inputs,
        inputs=inputs,
        events=[json.loads(it.eventRaised.input.value) for it in history_of(request) if it.HasField("eventRaised")],
        failures=[it.taskFailed.failureDetails.errorMessage for it in request.newEvents if it.HasField("taskFailed")],
    )


def token_of(call):
    data = json.loads(call.input.value or "null")
    return Request(**data).token if data else call.instanceId


def with_actions(turn, response):
    turn.custom_status = response.customStatus.value
    for action in response.actions:
        if action.HasField("scheduleTask"):
            turn.requested.append(token_of(action.scheduleTask))
        elif action.HasField("createSubOrchestration"):
            child = action.createSubOrchestration
            turn.requested.append(token_of(child))
            turn.children[token_of(child)] = child.instanceId
        elif action.HasField("createTimer"):
            turn.timers_due.append(action.createTimer.fireAt.ToNanoseconds() / 1e9)
        else:
            end = action.completeOrchestration
            status = wire.OrchestrationStatus.Name(end.orchestrationStatus).removeprefix("ORCHESTRATION_STATUS_").lower()
            turn.end, turn.output = end.failureDetails.errorType or status, end.result.value
    return turn


def hide_end(request, response):
    """.NET reports its end only when no step is open. A timer does not count here, as if the code had cancelled it."""
    ends = [it for it in response.actions if it.HasField("completeOrchestration")]
    if not ends or ends[0].completeOrchestration.orchestrationStatus == wire.ORCHESTRATION_STATUS_TERMINATED:
        return
    history = history_of(request)
    # Python stops its replay at an exception, and then repeats the requests of that turn.
    begun = {it.eventId for it in history if kind_of(it) in BEGINNINGS}
    steps = [it for it in response.actions if is_step(it) and it.id not in begun]
    counts = Counter(map(kind_of, history))
    has_open_step = steps or sum(counts[it] for it in BEGINNINGS) > sum(counts[it] for it in RESULTS)
    response.ClearField("actions")
    response.actions.extend(steps if has_open_step else ends)


def is_step(action):
    return action.HasField("scheduleTask") or action.HasField("createSubOrchestration")


def generate_child_ids(request, response, source):
    """Python derives the id from the step alone, and does not compare it in a replay."""
    earlier = Counter(it.eventId for it in history_of(request) if it.HasField("subOrchestrationInstanceCreated"))
    for action in (it for it in response.actions if it.HasField("createSubOrchestration")):
        child = action.createSubOrchestration
        if child.instanceId == f"{request.instanceId}:{action.id:04x}":
            child.instanceId += {"step": "", "explicit": "", "attempt": f".{earlier[action.id]}", "execution": f".{execution_of(request)[:8]}"}[source]
