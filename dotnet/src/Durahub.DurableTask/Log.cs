using Microsoft.Extensions.Logging;

namespace Durahub.DurableTask;

/// <summary>All messages of the provider.</summary>
internal static partial class Log
{
    [LoggerMessage(1, LogLevel.Information, "Connected to {Server} as worker {WorkerId}.")]
    public static partial void Connected(this ILogger logger, string server, string workerId);

    [LoggerMessage(2, LogLevel.Information, "The stream of work has ended, so the worker connects again. {Problem}")]
    public static partial void StreamEnded(this ILogger logger, string problem);

    [LoggerMessage(3, LogLevel.Error, "The worker gets no work, and keeps trying. {Problem}")]
    public static partial void CannotConnect(this ILogger logger, string problem);

    [LoggerMessage(4, LogLevel.Warning, "The answer for a work item of {InstanceId} has not arrived yet, so the worker repeats it. {Problem}")]
    public static partial void RepeatingAnswer(this ILogger logger, string instanceId, string problem);

    [LoggerMessage(5, LogLevel.Error, "The answer for a work item of {InstanceId} is lost, so the item may run again. {Problem}")]
    public static partial void LostAnswer(this ILogger logger, string instanceId, string problem);

    [LoggerMessage(6, LogLevel.Information, "The worker stops, and waits up to {Timeout} for {Count} work items.")]
    public static partial void Draining(this ILogger logger, int count, TimeSpan timeout);

    [LoggerMessage(7, LogLevel.Warning, "{Count} work items have not ended within DrainTimeout. Other workers will run them again.")]
    public static partial void DrainTimedOut(this ILogger logger, int count);

    [LoggerMessage(8, LogLevel.Warning, "{EventType} for {InstanceId} is dropped, because the instance does not exist.")]
    public static partial void DroppedMessage(this ILogger logger, string eventType, string instanceId);

    [LoggerMessage(9, LogLevel.Error, "Entity {InstanceId} has sent a signal or a start to an id of {Length} characters. The limit is {Limit} (limits.max_instance_id_length), so the server drops it.")]
    public static partial void IdTooLong(this ILogger logger, string instanceId, int length, long limit);

    [LoggerMessage(10, LogLevel.Error, "A work item of {InstanceId} cannot be converted: {ErrorType}.")]
    public static partial void CannotConvert(this ILogger logger, string instanceId, string errorType);

    [LoggerMessage(11, LogLevel.Warning, "The history of {InstanceId} cannot be loaded, so its turn runs later. {Problem}")]
    public static partial void CannotLoadHistory(this ILogger logger, string instanceId, string problem);

    [LoggerMessage(12, LogLevel.Warning, "extendedSessionsEnabled has no effect with several worker processes, because one could continue from an outdated state. Set FUNCTIONS_WORKER_PROCESS_COUNT to 1, which also overrides processOptions in worker.config.json.")]
    public static partial void NoExtendedSessions(this ILogger logger);

    [LoggerMessage(13, LogLevel.Warning, "The start waits up to {Timeout} for the server. {Problem}")]
    public static partial void StartWaits(this ILogger logger, TimeSpan timeout, string problem);

    [LoggerMessage(14, LogLevel.Warning, "The host stops its language worker, and {Count} work items have not ended. They will run again.")]
    public static partial void LanguageWorkerEnded(this ILogger logger, int count);

    [LoggerMessage(15, LogLevel.Warning, "storageProvider.{Key} has no effect with Durahub. Remove it, or check its spelling: the keys are {Known}.")]
    public static partial void UnusedSetting(this ILogger logger, string key, string known);

    [LoggerMessage(16, LogLevel.Warning, "storageProvider.{Key} has no effect, because Durahub stores all payloads itself. The server's limit is 1 MiB by default (limits.max_payload_bytes). Raise it with --max-payload-bytes.")]
    public static partial void UnusedPayloadSetting(this ILogger logger, string key);

    [LoggerMessage(17, LogLevel.Warning, "The host has no language worker for a work item of {InstanceId}. The item has not failed, and will run again.")]
    public static partial void NoLanguageWorker(this ILogger logger, string instanceId);

    [LoggerMessage(18, LogLevel.Error, "The host cannot load the app, so a work item of {InstanceId} goes back to the server. Only a restart of the host or a deploy helps. {Problem}")]
    public static partial void AppNotLoaded(this ILogger logger, string instanceId, string problem);

    [LoggerMessage(19, LogLevel.Warning, "The language worker has crashed during a turn of {InstanceId}. The turn runs once more.")]
    public static partial void LanguageWorkerCrashed(this ILogger logger, string instanceId);
}
