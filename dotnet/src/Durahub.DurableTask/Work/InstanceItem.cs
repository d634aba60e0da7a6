using DurableTask.Core;
using Durahub.DurableTask.Conversion;

namespace Durahub.DurableTask.Work;

/// <summary>A turn of an orchestration or a batch of an entity. DTFx has one type of work item for both.</summary>
internal abstract class InstanceItem : TaskOrchestrationWorkItem
{
    protected InstanceItem(Lease lease)
    {
        Lease = lease;
        InstanceId = lease.InstanceId;

        // The lease follows the worker, so DTFx need not renew it.
        LockedUntilUtc = DateTime.MaxValue;
    }

    public Lease Lease { get; }

    public abstract Task CompleteAsync(TurnOutcome outcome);
}
