using System.Collections.ObjectModel;
using System.Diagnostics;
using DurableTask.Core;
using DurableTask.Core.History;
using DurableTask.Core.Tracing;
using Durahub.DurableTask.Conversion;
using Google.Protobuf.WellKnownTypes;

namespace Durahub.DurableTask.Work;

/// <summary>A turn of an orchestration, as DTFx runs it.</summary>
internal class TurnItem : InstanceItem
{
    private readonly OrchestrationInstance instance;
    private readonly bool isClassic;
    private DateTime clock;

    public TurnItem(Lease lease, bool isClassic, AppFormat? format)
        : base(lease, format)
    {
        P.OrchestratorRequest request = lease.Item.OrchestratorRequest;
        instance = new OrchestrationInstance { InstanceId = request.InstanceId, ExecutionId = request.ExecutionId };
        this.isClassic = isClassic;
        List<HistoryEvent> past = [.. request.PastEvents.Select(it => InAppFormat(it, it.ToPlayed(instance, isClassic)))];
        OrchestrationRuntimeState = new OrchestrationRuntimeState(past);
        NewMessages = ReadNewMessages();
        ExecutionStartedEvent start = past.Concat(NewMessages.Select(it => it.Event)).OfType<ExecutionStartedEvent>().First();
        RestoreSpan(start.ParentTraceContext, request.OrchestrationTraceContext);
    }

    public override Task CompleteAsync(TurnOutcome outcome) => SendAsync(ToResponse(outcome));

    /// <summary>Converts the new events of the current lease, and takes the time of the turn from them.</summary>
    protected IList<TaskMessage> ReadNewMessages()
    {
        List<HistoryEvent> news = [.. Lease.Item.OrchestratorRequest.NewEvents.Select(it => InAppFormat(it, it.ToCore(instance, isClassic)))];

        // DTFx adds its own event for the beginning of the turn.
        clock = news.OfType<OrchestratorStartedEvent>().First().Timestamp;
        news.RemoveAll(it => it is OrchestratorStartedEvent);
        return new ClockSettingMessages([.. news.Select(it => new TaskMessage { OrchestrationInstance = instance, Event = it })], this);
    }

    protected P.OrchestratorResponse ToResponse(TurnOutcome outcome)
    {
        if (outcome.First.NewEvents[0].Timestamp != clock)
        {
            throw new NotSupportedException(
                "This version of DTFx has not used the time of Durahub, so a replay of the turn would differ. Upgrade the "
                + "package Durahub.DurableTask, or use the version of Microsoft.Azure.DurableTask.Core that it depends on.");
        }

        outcome = Generations.InOrder(outcome);
        var response = new P.OrchestratorResponse
        {
            InstanceId = InstanceId,
            CompletionToken = Lease.Token,
            CustomStatus = outcome.First.Status,

            // DTFx has given the newest generation the status of the previous generation, unless it has set its own.
            NextCustomStatus = outcome.Last == outcome.First ? null : outcome.Last.Status,
        };
        if (outcome.First.ExecutionStartedEvent?.ParentTraceContext is { SpanId: { } spanId, ActivityStartTime: { } start })
        {
            response.OrchestrationTraceContext = new() { SpanID = spanId, SpanStartTime = Timestamp.FromDateTimeOffset(start) };
        }

        try
        {
            response.Actions.Add(TurnActions.From(WithStandardMessages(outcome), Lease.Worker.Server.Limits.PayloadBytes));
        }
        catch (Exception error)
        {
            // Another attempt would fail in the same way.
            P.TaskFailureDetails failure = Failure.Unconvertible("the actions of the orchestration", error);
            response.Actions.Add(new P.OrchestratorAction
            {
                CompleteOrchestration = new() { OrchestrationStatus = P.OrchestrationStatus.Failed, FailureDetails = failure },
            });
        }

        return response;
    }

    protected Task SendAsync(P.OrchestratorResponse response) =>
        Lease.Worker.CompleteAsync(Lease, (rpc, options) => rpc.CompleteOrchestratorTaskAsync(response, options).ResponseAsync);

    /// <summary>DTFx keeps the span of an orchestration in its start event, which the server never changes (R6.5).</summary>
    private static void RestoreSpan(DistributedTraceContext? trace, P.OrchestrationTraceContext? span)
    {
        if (trace is not null && span?.SpanID is not null && ActivityContext.TryParse(trace.TraceParent, null, out ActivityContext parent))
        {
            trace.SpanId = span.SpanID;
            trace.Id = $"00-{parent.TraceId}-{span.SpanID}-{(int)parent.TraceFlags:x2}";
            trace.ActivityStartTime = span.SpanStartTime?.ToDateTimeOffset();
        }
    }

    private HistoryEvent InAppFormat(P.HistoryEvent stored, HistoryEvent converted)
    {
        if (Format is not null && stored.EventRaised is null && converted is EventRaisedEvent reply)
        {
            reply.Input = Format.WriteReply(reply.Input);
        }

        return converted;
    }

    /// <summary>
    /// DTFx begins a turn with the worker's time, but the history gets the server's. Generated GUIDs depend on this time,
    /// so a replay would wait for other request ids. DTFx has no hook for the time. However, it enumerates the messages
    /// after it has created the first event of the turn, and before it runs the orchestrator.
    /// </summary>
    private sealed class ClockSettingMessages(IList<TaskMessage> messages, TurnItem item)
        : Collection<TaskMessage>(messages), IEnumerable<TaskMessage>
    {
        IEnumerator<TaskMessage> IEnumerable<TaskMessage>.GetEnumerator()
        {
            if (item.OrchestrationRuntimeState.NewEvents is [OrchestratorStartedEvent started])
            {
                started.Timestamp = item.clock;
            }

            return GetEnumerator();
        }
    }
}
