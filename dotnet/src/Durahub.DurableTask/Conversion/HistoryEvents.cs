using DurableTask.Core;
using DurableTask.Core.History;

namespace Durahub.DurableTask.Conversion;

/// <summary>Converts the events of a stored history to those of DTFx.</summary>
internal static class HistoryEvents
{
    /// <summary>Converts one event.</summary>
    /// <param name="stored">The event.</param>
    /// <param name="instance">The orchestration whose history contains the event.</param>
    /// <param name="isClassic">Whether the reader is a library of the extension's classic mode.</param>
    public static HistoryEvent ToCore(this P.HistoryEvent stored, OrchestrationInstance instance, bool isClassic)
    {
        int id = stored.EventId;
        HistoryEvent result = stored switch
        {
            { OrchestratorStarted: not null } => new OrchestratorStartedEvent(id),
            { TaskScheduled: { } it } => new TaskScheduledEvent(id, it.Name, it.Version, it.Input)
            {
                Tags = it.Tags.ToCore(),
                ParentTraceContext = it.ParentTraceContext.ToCore(),
            },
            { TaskCompleted: { } it } => new TaskCompletedEvent(id, it.TaskScheduledId, it.Result),
            { TaskFailed: { } it } when Failure.From(it.FailureDetails, isClassic) is var failure =>
                new TaskFailedEvent(id, it.TaskScheduledId, failure.Reason, failure.Details, failure.Structured),
            { TimerCreated: { } it } => new TimerCreatedEvent(id, it.FireAt.ToDateTime()),
            { TimerFired: { } it } => new TimerFiredEvent(id, it.FireAt.ToDateTime()) { TimerId = it.TimerId },
            { EventSent: { } it } => new EventSentEvent(id) { InstanceId = it.InstanceId, Name = it.Name, Input = it.Input },
            { EventRaised: { } it } => new EventRaisedEvent(id, it.Input) { Name = it.Name },

            { SubOrchestrationInstanceCreated: { } it } => ToCore(id, it),
            { SubOrchestrationInstanceCompleted: { } it } =>
                new SubOrchestrationInstanceCompletedEvent(id, it.TaskScheduledId, it.Result),
            { SubOrchestrationInstanceFailed: { } it } when Failure.From(it.FailureDetails, isClassic) is var failure =>
                new SubOrchestrationInstanceFailedEvent(id, it.TaskScheduledId, failure.Reason, failure.Details, failure.Structured),

            { ExecutionStarted: { } it } => ToCore(id, it),
            { ExecutionCompleted: { FailureDetails: null } it } =>
                new ExecutionCompletedEvent(id, it.Result, it.OrchestrationStatus.ToCore()),
            { ExecutionCompleted: { } it } when Failure.From(it.FailureDetails, isClassic) is var failure =>
                new ExecutionCompletedEvent(id, failure.Reason, it.OrchestrationStatus.ToCore(), failure.Structured),
            { ExecutionTerminated: { } it } => new ExecutionTerminatedEvent(id, it.Input),
            { ExecutionSuspended: { } it } => new ExecutionSuspendedEvent(id, it.Input),
            { ExecutionResumed: { } it } => new ExecutionResumedEvent(id, it.Input),

            // Only readers of a history get this event. In a turn, DTFx would rewrite the history once more (R4.82).
            { ExecutionRewound: { } it } => new ExecutionRewoundEvent(id, it.Reason),

            { EntityOperationSignaled: not null } or { EntityOperationCalled: not null }
                or { EntityLockRequested: not null } or { EntityUnlockSent: not null } =>
                EntityMessages.ToSent(stored, instance),
            { EntityOperationCompleted: not null } or { EntityOperationFailed: not null } or { EntityLockGranted: not null } =>
                EntityMessages.ToReply(stored, isClassic),
            _ => new GenericEvent(id, stored.EventTypeCase.ToString()),
        };
        result.Timestamp = stored.Timestamp?.ToDateTime() ?? result.Timestamp;
        return result;
    }

    /// <summary>Converts an event that an earlier turn has processed. The classic libraries then know that they replay.</summary>
    public static HistoryEvent ToPlayed(this P.HistoryEvent stored, OrchestrationInstance instance, bool isClassic)
    {
        HistoryEvent result = stored.ToCore(instance, isClassic);
        result.IsPlayed = true;
        return result;
    }

    private static ExecutionStartedEvent ToCore(int id, P.ExecutionStartedEvent started) => new(id, started.Input)
    {
        Name = started.Name,
        Version = started.Version,
        OrchestrationInstance = started.OrchestrationInstance.ToCore(),
        Tags = started.Tags.ToCore(),
        ScheduledStartTime = started.ScheduledStartTimestamp?.ToDateTime(),
        ParentTraceContext = started.ParentTraceContext.ToCore(),
        ParentInstance = started.ParentInstance is not { } parent ? null : new ParentInstance
        {
            Name = parent.Name,
            Version = parent.Version,
            TaskScheduleId = parent.TaskScheduledId,
            OrchestrationInstance = parent.OrchestrationInstance.ToCore(),
        },
    };

    private static SubOrchestrationInstanceCreatedEvent ToCore(int id, P.SubOrchestrationInstanceCreatedEvent created) => new(id)
    {
        InstanceId = created.InstanceId,
        Name = created.Name,
        Version = created.Version,
        Input = created.Input,
        Tags = created.Tags.ToCore(),
        ClientSpanId = created.ParentTraceContext.SpanId(),
    };
}
