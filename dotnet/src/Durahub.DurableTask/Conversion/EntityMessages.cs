using DurableTask.Core;
using DurableTask.Core.History;
using DurableTask.Core.Tracing;
using Google.Protobuf.WellKnownTypes;
using Newtonsoft.Json.Linq;

namespace Durahub.DurableTask.Conversion;

/// <summary>
/// Converts messages to entities. In DTFx they are events with JSON, named <c>op</c>, <c>op@TIME</c> or <c>release</c>.
/// The protocol has a message for each kind, because the server owns the queues and the locks.
/// </summary>
internal static class EntityMessages
{
    public const string OperationEvent = "op";
    public const string ReleaseEvent = "release";

    /// <summary>The fields of a request that only the note can carry (R10.2).</summary>
    private static readonly string[] TraceFields = ["parentTraceContext", "requestTime", "createTrace"];

    public static bool IsEntity(string id) => id is ['@', not '@', ..] && id.IndexOf('@', 1) > 0;

    /// <summary>Returns null if the event is no message of the entity protocol.</summary>
    public static P.SendEntityMessageAction? ToProto(string target, EventRaisedEvent raised)
    {
        bool isOperation = raised.Name == OperationEvent || raised.Name?.StartsWith("op@", StringComparison.Ordinal) == true;
        if (!IsEntity(target) || !(isOperation || raised.Name == ReleaseEvent))
        {
            return null;
        }

        JToken request = Json.Parse(raised.Input);
        string id = request.Text("id") ?? "";
        string? parent = request.Text("parent");
        if (!isOperation)
        {
            return new() { EntityUnlockSent = new() { CriticalSectionId = id, ParentInstanceId = parent, TargetInstanceId = target } };
        }

        if (request.List("lockset") is { } entities)
        {
            IEnumerable<string> ids = entities.Select(it => $"@{it.Text("name")?.ToLowerInvariant()}@{it.Text("key")}");
            return new() { EntityLockRequested = new() { CriticalSectionId = id, ParentInstanceId = parent, LockSet = { ids } } };
        }

        // The time in the name of the event is not enough, because the isolated SDK limits it to a few days.
        Timestamp? due = request.Field("due") is { } time ? Json.Deserialize<DateTime>(Json.Serialize(time)).ToProto() : null;
        (string operation, string? input, string note) = (request.Text("op") ?? "", request.Text("input"), Note(raised, request));
        return (bool?)request.Field("signal") == true
            ? new()
            {
                EntityOperationSignaled = new()
                {
                    RequestId = id,
                    Operation = operation,
                    Input = input,
                    ScheduledTime = due,
                    TargetInstanceId = target,
                    Note = note,
                },
            }
            : new()
            {
                EntityOperationCalled = new()
                {
                    RequestId = id,
                    Operation = operation,
                    Input = input,
                    ScheduledTime = due,
                    TargetInstanceId = target,
                    ParentInstanceId = parent,
                    ParentExecutionId = request.Text("parentExecution"),
                    Note = note,
                },
            };
    }

    /// <summary>Returns the event that an orchestration has sent. Libraries read the request id from it in a replay.</summary>
    public static EventSentEvent ToSent(P.HistoryEvent stored, OrchestrationInstance sender)
    {
        var request = new JObject { ["parent"] = sender.InstanceId };
        (string? target, string name) = (null, OperationEvent);
        if (stored.EntityUnlockSent is { } unlock)
        {
            (target, name) = (unlock.TargetInstanceId, ReleaseEvent);
            request["id"] = unlock.CriticalSectionId;
        }
        else if (stored.EntityLockRequested is { } locks)
        {
            target = locks.LockSet.FirstOrDefault();
            request["op"] = null;
            request["id"] = locks.CriticalSectionId;
            request["lockset"] = new JArray(locks.LockSet.Select(id => id.Split('@', 3))
                .Select(parts => new JObject { ["name"] = parts[1], ["key"] = parts[2] }));
        }
        else
        {
            var operation = Operation.From(stored);
            (target, name) = (operation.Target, operation.Note.Text("name") ?? OperationEvent);
            request = operation.ToRequest(sender);
            if (operation.Due is not null)
            {
                request["due"] = operation.Due.ToDateTime();
            }
        }

        return new EventSentEvent(stored.EventId) { InstanceId = target, Name = name, Input = Json.Serialize(request) };
    }

    /// <summary>
    /// Returns the event that an entity receives. It has no due time, because a worker with a slow clock would delay the
    /// operation again.
    /// </summary>
    public static EventRaisedEvent ToReceived(Operation operation) =>
        new(-1, Json.Serialize(operation.ToRequest(operation.Caller)))
        {
            Name = OperationEvent,
            ParentTraceContext = operation.Note.Text("traceParent") is { } parent
                ? new DistributedTraceContext(parent, operation.Note.Text("traceState"))
                : null,
        };

    /// <summary>Returns the event with which an entity answers a call or a lock request.</summary>
    public static EventRaisedEvent ToReply(P.HistoryEvent stored, bool isClassic)
    {
        // Python takes even a null in "exceptionType" for a failure.
        static string Success(string? result) => Json.Serialize(new JObject { ["result"] = result });
        (string id, string reply) = stored switch
        {
            { EntityOperationCompleted: { } it } => (it.RequestId, Success(it.Output)),
            { EntityOperationFailed: { } it } => (it.RequestId, Failure.ToReply(it.FailureDetails, isClassic)),
            _ => (stored.EntityLockGranted.CriticalSectionId, Success("Lock Acquisition Completed")),
        };
        return new EventRaisedEvent(stored.EventId, reply) { Name = id };
    }

    /// <summary>A replay compares the name of the event, and the due time cannot tell how the library has written it.</summary>
    private static string Note(EventRaisedEvent raised, JToken request)
    {
        var note = new JObject();
        if (raised.Name != OperationEvent)
        {
            note["name"] = raised.Name;
        }

        if (raised.ParentTraceContext is { } trace)
        {
            note["traceParent"] = trace.TraceParent;
            note["traceState"] = trace.TraceState;
        }

        if (raised.ParentTraceContext is not null || request.Field("parentTraceContext") is not null)
        {
            CopyTraceFields(request, note);
        }

        return note.Count == 0 ? "" : Json.Serialize(note);
    }

    private static void CopyTraceFields(JToken? from, JObject to)
    {
        foreach (string name in TraceFields)
        {
            if (from.Field(name) is { } value)
            {
                to[name] = value;
            }
        }
    }

    /// <summary>A signal or a call. The caller of a signal is null.</summary>
    internal sealed record Operation(
        string Id, string Name, string? Input, string? Target, Timestamp? Due, JToken? Note, OrchestrationInstance? Caller)
    {
        public static Operation From(P.HistoryEvent stored)
        {
            if (stored.EntityOperationSignaled is { } signal)
            {
                return new(
                    signal.RequestId, signal.Operation, signal.Input, signal.TargetInstanceId, signal.ScheduledTime,
                    Json.TryParse(signal.Note), Caller: null);
            }

            P.EntityOperationCalledEvent call = stored.EntityOperationCalled;
            var caller = new OrchestrationInstance { InstanceId = call.ParentInstanceId, ExecutionId = call.ParentExecutionId };
            return new(
                call.RequestId, call.Operation, call.Input, call.TargetInstanceId, call.ScheduledTime,
                Json.TryParse(call.Note), caller);
        }

        public JObject ToRequest(OrchestrationInstance? sender)
        {
            var request = new JObject { ["op"] = Name, ["id"] = Id, ["input"] = Input };
            if (Caller is null)
            {
                request["signal"] = true;
            }

            if (sender is not null)
            {
                request["parent"] = sender.InstanceId;
                request["parentExecution"] = sender.ExecutionId;
            }

            CopyTraceFields(Note, request);
            return request;
        }
    }
}
