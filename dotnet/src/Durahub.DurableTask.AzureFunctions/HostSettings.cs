using System.Globalization;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Microsoft.Extensions.Configuration;
using Microsoft.Extensions.Logging;

namespace Durahub.DurableTask.AzureFunctions;

/// <summary>Reads <c>extensions.durableTask</c> of <c>host.json</c>.</summary>
internal static class HostSettings
{
    /// <summary>The provider for Microsoft's scheduler has the same default.</summary>
    private const string DefaultConnectionName = "DURABLE_TASK_SCHEDULER_CONNECTION_STRING";

    private static readonly string[] KnownKeys =
        ["type", "connectionStringName", "connectionName", "drainTimeout", "retryTimeout", "workItemFilteringEnabled"];

    /// <summary>Returns a value of <c>storageProvider</c>. Like the host, it ignores the case of the key.</summary>
    public static string? Setting(this DurableTaskOptions host, string key) =>
        host.StorageProvider.FirstOrDefault(it => it.Key.Equals(key, StringComparison.OrdinalIgnoreCase)).Value?.ToString();

    public static string ConnectionName(this DurableTaskOptions host) =>
        host.Setting("connectionStringName") ?? host.Setting("connectionName") ?? DefaultConnectionName;

    /// <summary>
    /// Chooses the task hub for a client or the worker. The extension invents a name for an app without <c>hubName</c>, and
    /// puts it into management URLs. The connection string has precedence over this name.
    /// </summary>
    public static string TaskHub(this DurableTaskOptions host, string? requested, string? ofConnection)
    {
        if (!string.IsNullOrEmpty(requested) && !requested.Equals(host.HubName, StringComparison.OrdinalIgnoreCase))
        {
            return requested;
        }

        string invented = Environment.GetEnvironmentVariable("WEBSITE_SITE_NAME") ?? "TestHubName";
        return host.HubName == invented ? ofConnection ?? invented : host.HubName;
    }

    /// <summary>Copies the limits and the timeouts. The limits have the same defaults as with Azure Storage.</summary>
    public static void CopyTo(this DurableTaskOptions host, DurahubOptions options, IConfiguration? settings)
    {
        int limit = 10 * Environment.ProcessorCount;
        options.MaxConcurrentOrchestrations = host.MaxConcurrentOrchestratorFunctions ?? limit;
        options.MaxConcurrentActivities = host.MaxConcurrentActivityFunctions ?? limit;
        options.MaxConcurrentEntities = host.MaxConcurrentEntityFunctions ?? limit;
        options.MaxEntityOperationBatchSize = host.MaxEntityOperationBatchSize;
        options.ExtendedSessionsEnabled = host is { ExtendedSessionsEnabled: true, ExtendedSessionIdleTimeoutInSeconds: > 0 }
            && !LanguageWorker.HasSeveralProcesses(settings);
        options.ExtendedSessionIdleTimeout = TimeSpan.FromSeconds(Math.Clamp(host.ExtendedSessionIdleTimeoutInSeconds, 0, 24 * 3600));
        options.DrainTimeout = host.Time("drainTimeout") ?? options.DrainTimeout;
        options.RetryTimeout = host.Time("retryTimeout") ?? options.RetryTimeout;
    }

    /// <summary>Whether the app gets only the work of its own functions.</summary>
    public static bool FiltersWork(this DurableTaskOptions host) => host.Setting("workItemFilteringEnabled") switch
    {
        null or "" => false,
        var text when bool.TryParse(text, out bool isEnabled) => isEnabled,
        _ => throw new ArgumentException("Durahub: storageProvider.workItemFilteringEnabled must be true or false."),
    };

    /// <summary>An app that comes from another provider may rely on settings that only this other one has.</summary>
    public static void WarnOfUnusedSettings(this DurableTaskOptions host, IConfiguration? settings, ILogger logger)
    {
        if (host.ExtendedSessionsEnabled && LanguageWorker.HasSeveralProcesses(settings))
        {
            logger.NoExtendedSessions();
        }

        string known = string.Join(", ", KnownKeys);
        foreach (string key in host.StorageProvider.Keys.Except(KnownKeys, StringComparer.OrdinalIgnoreCase))
        {
            if (key.Contains("payload", StringComparison.OrdinalIgnoreCase))
            {
                logger.UnusedPayloadSetting(key);
            }
            else
            {
                logger.UnusedSetting(key, known);
            }
        }
    }

    private static TimeSpan? Time(this DurableTaskOptions host, string key) => host.Setting(key) switch
    {
        null => null,

        // .NET would read a plain number as days.
        var text when text.Contains(':', StringComparison.Ordinal)
            && TimeSpan.TryParse(text, CultureInfo.InvariantCulture, out TimeSpan time) => time,
        _ => throw new ArgumentException($"Durahub: storageProvider.{key} must have the form 00:05:00."),
    };
}
