using DurableTask.Core;

namespace Durahub.DurableTask.Conversion;

/// <summary>Converts the state of an orchestration.</summary>
internal static class States
{
    public static OrchestrationState ToCore(this P.OrchestrationState state)
    {
        Failure? failure = state.FailureDetails is null ? null : Failure.From(state.FailureDetails, isClassic: false);
        return new OrchestrationState
        {
            OrchestrationInstance = new OrchestrationInstance { InstanceId = state.InstanceId, ExecutionId = state.ExecutionId },
            Name = state.Name,
            Version = state.Version,
            OrchestrationStatus = state.OrchestrationStatus.ToCore(),
            Status = state.CustomStatus,
            Input = state.Input,

            // The status URL of Durable Functions shows only the output, so it must contain the error.
            Output = failure?.Structured?.ToString() ?? failure?.Reason ?? state.Output ?? state.SuspensionReason,
            FailureDetails = failure?.Structured,
            CreatedTime = state.CreatedTimestamp.ToDateTime(),
            LastUpdatedTime = state.LastUpdatedTimestamp.ToDateTime(),
            CompletedTime = state.CompletedTimestamp?.ToDateTime() ?? DateTime.SpecifyKind(default, DateTimeKind.Utc),
            ScheduledStartTime = state.ScheduledStartTimestamp?.ToDateTime(),
            Tags = state.Tags.ToCore(),
            ParentInstance = state.ParentInstanceId is null
                ? null
                : new ParentInstance { OrchestrationInstance = new OrchestrationInstance { InstanceId = state.ParentInstanceId } },
        };
    }
}
