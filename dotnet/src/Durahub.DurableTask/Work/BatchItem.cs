using DurableTask.Core;
using DurableTask.Core.History;
using Durahub.DurableTask.Conversion;
using Newtonsoft.Json.Linq;

namespace Durahub.DurableTask.Work;

/// <summary>
/// A batch of an entity, as DTFx runs it. For DTFx, an entity is an orchestration whose input has the state, the queue and
/// the lock. The server keeps the last two, so each batch looks like a new entity that is not locked and has a state.
/// </summary>
internal sealed class BatchItem : InstanceItem
{
    private readonly bool isClassic;
    private readonly List<EntityMessages.Operation> operations = [];

    /// <summary>Converts a batch.</summary>
    /// <param name="lease">The batch.</param>
    /// <param name="isClassic">Whether the extension runs the entity as an orchestration.</param>
    /// <param name="version">The app's version. With strict matching, DTFx refuses any other for such an orchestration.</param>
    /// <param name="format">The app's format for entity messages, if it has its own.</param>
    public BatchItem(Lease lease, bool isClassic, string? version, AppFormat? format)
        : base(lease, format)
    {
        this.isClassic = isClassic;
        P.EntityRequest request = lease.Item.EntityRequestV2;
        var instance = new OrchestrationInstance { InstanceId = InstanceId, ExecutionId = Guid.NewGuid().ToString("N") };

        // Replies are found by their request ids, which DTFx reads as GUIDs. After a rewind, two calls can have the same id.
        var ids = new HashSet<Guid>();
        foreach (EntityMessages.Operation operation in request.OperationRequests.Select(EntityMessages.Operation.From))
        {
            Guid id = Guid.TryParse(operation.Id, out Guid given) && ids.Add(given) ? given : Guid.NewGuid();
            operations.Add(operation with { Id = id.ToString() });
        }

        var started = new ExecutionStartedEvent(-1, Input(request.EntityState))
        {
            Name = InstanceId,
            Version = version,
            OrchestrationInstance = instance,
        };
        IEnumerable<HistoryEvent> events = [started, .. operations.Select(ToReceived)];
        OrchestrationRuntimeState = new OrchestrationRuntimeState();
        NewMessages = [.. events.Select(it => new TaskMessage { OrchestrationInstance = instance, Event = it })];
    }

    public override Task CompleteAsync(TurnOutcome outcome)
    {
        P.EntityBatchResult result;
        try
        {
            result = ToResult(WithStandardMessages(outcome));
        }
        catch (Exception error)
        {
            // The server tries the batch again with growing pauses, and then fails its operations (R3.73).
            result = new P.EntityBatchResult { FailureDetails = Failure.Unconvertible("the result of the entity", error) };
        }

        if (result is { Results.Count: 0, FailureDetails: null })
        {
            return Lease.Worker.AbandonAsync(Lease);
        }

        Lease.IsHandedBack |= result.FailureDetails is not null;
        result.CompletionToken = Lease.Token;
        return Lease.Worker.CompleteAsync(Lease, (rpc, options) => rpc.CompleteEntityTaskAsync(result, options).ResponseAsync);
    }

    private EventRaisedEvent ToReceived(EntityMessages.Operation operation)
    {
        EventRaisedEvent received = EntityMessages.ToReceived(operation);
        received.Input = Format?.WriteRequest(received.Input) ?? received.Input;
        return received;
    }

    private string? Input(string? state)
    {
        if (state is null)
        {
            return null;
        }

        // Without "exists", the classic mode resets the state.
        string input = Json.Serialize(isClassic ? new JObject { ["exists"] = true, ["state"] = state } : new JObject { ["state"] = state });
        return Format?.WriteState(input) ?? input;
    }

    private P.EntityBatchResult ToResult(TurnOutcome outcome)
    {
        if (outcome.Last == outcome.First)
        {
            throw new InvalidOperationException($"the entity has not saved its state. {outcome.First.Output}");
        }

        JToken? next = outcome.Last.Input is { } input ? Json.Parse(Format?.ReadState(input) ?? input) : null;
        bool exists = !isClassic || (bool?)next.Field("exists") == true;
        var result = new P.EntityBatchResult { EntityState = exists ? next.Text("state") : null };

        // A stop, a timeout or a limit leaves the last operations in the queue. The server sends them again (R3.71).
        int unexecuted = next.List("queue")?.Count ?? 0;
        var replies = new Dictionary<string, string>();
        foreach (TaskMessage message in outcome.Messages)
        {
            string target = message.OrchestrationInstance.InstanceId ?? "";
            if (message.Event is EventRaisedEvent reply && !EntityMessages.IsEntity(target) && Guid.TryParse(reply.Name, out _))
            {
                replies[reply.Name] = Format?.ReadReply(reply.Input) ?? reply.Input;
            }
            else if (ToAction(target, message.Event) is { } action)
            {
                CheckLength(target, isEntity: action.SendSignal is not null);
                action.Id = result.Actions.Count;
                result.Actions.Add(action);
            }
        }

        // DTFx does not report the failure of a signal.
        result.Results.Add(operations.SkipLast(unexecuted).Select(it => it.Caller is null ? new() { Success = new() } : ToResult(replies[it.Id])));
        return result;
    }

    private P.OperationResult ToResult(string text)
    {
        JToken reply = Json.Parse(text);
        return reply.Field("exceptionType") is null && reply.Field("failureDetails") is null
            ? new() { Success = new() { Result = reply.Text("result") } }
            : new() { Failure = new() { FailureDetails = Failure.FromReply(text, reply, Lease.Worker.Server.Limits.PayloadBytes) } };
    }

    /// <summary>Returns null for the message with which an entity would continue its own queue.</summary>
    private static P.OperationAction? ToAction(string target, HistoryEvent message) => message switch
    {
        ExecutionStartedEvent start => new()
        {
            StartNewOrchestration = new()
            {
                InstanceId = target,
                Name = start.Name,
                Version = start.Version,
                Input = start.Input,
                ScheduledTime = start.ScheduledStartTime?.ToProto(),
                Tags = { start.Tags.ToProto() },
                ParentTraceContext = start.ParentTraceContext.ToProto(),
            },
        },
        EventRaisedEvent raised when EntityMessages.ToProto(target, raised)?.EntityOperationSignaled is { } signal => new()
        {
            SendSignal = new()
            {
                InstanceId = target,
                Name = signal.Operation,
                Input = signal.Input,
                ScheduledTime = signal.ScheduledTime,
                Note = signal.Note,
            },
        },
        _ => null,
    };

    /// <summary>The server drops an action for an id that is too long, and has nobody to tell (R5.26).</summary>
    private void CheckLength(string id, bool isEntity)
    {
        int length = id.EnumerateRunes().Count();
        long limit = isEntity ? Lease.Worker.Server.Limits.EntityIdLength : Lease.Worker.Server.Limits.IdLength;
        if (length > limit)
        {
            Lease.Worker.Logger.IdTooLong(InstanceId, length, limit);
        }
    }
}
