using Durahub.DurableTask.Conversion;
using Microsoft.Extensions.Logging;

namespace Durahub.DurableTask.Work;

/// <summary>Decides which failed work goes back to the server, because the Functions host has caused its error.</summary>
internal sealed class HandBackRule(ILogger logger)
{
    /// <summary>Returns whether the work must run again, and logs why.</summary>
    public bool Applies(Lease lease, P.TaskFailureDetails error)
    {
        if (HostErrors.IsMissingWorker(error))
        {
            logger.NoLanguageWorker(lease.InstanceId);
            return true;
        }

        if (HostErrors.IsFailedLoad(error))
        {
            logger.AppNotLoaded(lease.InstanceId, error.ErrorMessage);
            return true;
        }

        return false;
    }
}
