using Microsoft.Extensions.Configuration;
using Newtonsoft.Json.Linq;

namespace Durahub.DurableTask.AzureFunctions;

/// <summary>The processes in which the Functions host runs the app's functions.</summary>
internal static class LanguageWorker
{
    /// <summary>Whether the functions run outside the host's process.</summary>
    public static bool Exists => Runtime is { } runtime && !runtime.Equals("dotnet", StringComparison.OrdinalIgnoreCase);

    private static string? Runtime => Environment.GetEnvironmentVariable("FUNCTIONS_WORKER_RUNTIME");

    /// <summary>
    /// Each process would keep its own state of an orchestrator, and the host gives a turn to any of them. The sources of the
    /// number have the same precedence as in the host.
    /// </summary>
    public static bool HasSeveralProcesses(IConfiguration? settings)
    {
        if (int.TryParse(Environment.GetEnvironmentVariable("FUNCTIONS_WORKER_PROCESS_COUNT"), out int count))
        {
            return count > 1;
        }

        return ReadProcessOptions(settings) switch
        {
            { SetProcessCountToNumberOfCpuCores: true } => Environment.ProcessorCount > 1,
            { ProcessCount: > 1 } => true,
            _ => false,
        };
    }

    private static ProcessOptions? ReadProcessOptions(IConfiguration? settings)
    {
        // Only isolated .NET has both processes and sessions. Its SDK sets this key to the folder of the app.
        if (settings?[$"languageWorkers:{Runtime}:workerDirectory"] is not { } folder)
        {
            return null;
        }

        string file = Path.Combine(folder, "worker.config.json");
        return File.Exists(file) ? JObject.Parse(File.ReadAllText(file))["processOptions"]?.ToObject<ProcessOptions>() : null;
    }

    private sealed record ProcessOptions(int ProcessCount, bool SetProcessCountToNumberOfCpuCores);
}
