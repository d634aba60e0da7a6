using DurableTask.Core;
using DurableTask.Core.History;
using Durahub.DurableTask.Conversion;

namespace Durahub.DurableTask.Work;

/// <summary>An activity, as DTFx runs it.</summary>
internal sealed class ActivityItem : TaskActivityWorkItem
{
    public ActivityItem(Lease lease)
    {
        P.ActivityRequest request = lease.Item.ActivityRequest;
        Lease = lease;
        Id = $"{lease.InstanceId}:{request.TaskId}";
        LockedUntilUtc = DateTime.MaxValue;
        TaskMessage = new TaskMessage
        {
            OrchestrationInstance = request.OrchestrationInstance.ToCore(),
            OrchestrationExecutionContext = ExecutionContext(new Dictionary<string, string>(request.OrchestrationTags)),
            Event = new ScheduledEvent(lease, request)
            {
                Tags = request.Tags.ToCore(),
                ParentTraceContext = request.ParentTraceContext.ToCore(),
            },
        };
    }

    public Lease Lease { get; }

    public P.ActivityResponse ToResponse(HistoryEvent result, long limit)
    {
        var response = new P.ActivityResponse
        {
            InstanceId = Lease.InstanceId,
            TaskId = Lease.Item.ActivityRequest.TaskId,
            CompletionToken = Lease.Token,
        };
        try
        {
            if (result is TaskFailedEvent failed)
            {
                response.FailureDetails = new Failure(failed.Reason, failed.Details, failed.FailureDetails).ToProto(limit);
            }
            else
            {
                response.Result = ((TaskCompletedEvent)result).Result;
            }
        }
        catch (Exception error)
        {
            // Another attempt would repeat the side effects, and fail in the same way.
            response.FailureDetails = Failure.Unconvertible("the result of the activity", error);
        }

        return response;
    }

    /// <summary>The setter of the tags is internal, but it belongs to the data contract of the class.</summary>
    private static OrchestrationExecutionContext ExecutionContext(Dictionary<string, string> tags)
    {
        var context = new OrchestrationExecutionContext();
        typeof(OrchestrationExecutionContext).GetProperty(nameof(context.OrchestrationTags))!.SetValue(context, tags);
        return context;
    }

    /// <summary>DTFx does not report that it begins an activity. But its first step is to check the type of the event.</summary>
    private sealed class ScheduledEvent(Lease lease, P.ActivityRequest request)
        : TaskScheduledEvent(request.TaskId, request.Name, request.Version, request.Input)
    {
        public override EventType EventType
        {
            get
            {
                lease.HasBegun = true;
                return base.EventType;
            }
        }
    }
}
