using Durahub.DurableTask.Conversion;
using Microsoft.Extensions.Logging;

namespace Durahub.DurableTask.Work;

/// <summary>Decides which failed work goes back to the server, because the Functions host has caused its error.</summary>
internal sealed class HandBackRule(ILogger logger)
{
    /// <summary>Far more turns than one crash interrupts. The host exits after a few crashes, unless they are far apart.</summary>
    private const int RememberedTurns = 10_000;

    private readonly HashSet<(string InstanceId, string? ExecutionId, int PastEvents)> crashedTurns = [];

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

        // An activity may have had its effect, so the retries of the app or the server decide about it.
        if (HostErrors.IsCrash(error) && lease.Item.OrchestratorRequest is { } turn && IsFirstCrash(turn))
        {
            logger.LanguageWorkerCrashed(lease.InstanceId);
            return true;
        }

        return false;
    }

    /// <summary>The orchestrator itself may be the cause, and would then end one language worker after the other.</summary>
    private bool IsFirstCrash(P.OrchestratorRequest turn)
    {
        lock (crashedTurns)
        {
            if (crashedTurns.Count == RememberedTurns)
            {
                crashedTurns.Clear();
            }

            return crashedTurns.Add((turn.InstanceId, turn.ExecutionId, turn.PastEvents.Count));
        }
    }
}
