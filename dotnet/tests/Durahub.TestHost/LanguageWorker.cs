using Microsoft.Azure.WebJobs.Script.Workers.Rpc;

namespace Durahub.TestHost;

/// <summary>Imitates the failed load and the end of the process that runs the functions of Python, Node or isolated .NET.</summary>
public static class LanguageWorker
{
    private static readonly TaskCompletionSource Never = new();
    private static volatile bool hasEnded;

    public static void End() => hasEnded = true;

    /// <summary>Runs a function. After the end, new calls throw the error of the Functions host, and running ones never return.</summary>
    public static async Task<T> CallAsync<T>(Func<Task<T>> function)
    {
        if (hasEnded)
        {
            throw new InvalidOperationException("Did not find any initialized language workers");
        }

        if (App.Settings["loadError"] is { } problem)
        {
            throw new RpcException($"Worker was unable to load entry point \"app.mjs\": {problem}", $"Error: {problem}\n    at app.mjs:1:7");
        }

        try
        {
            return await function().ConfigureAwait(false);
        }
        finally
        {
            if (hasEnded)
            {
                await Never.Task.ConfigureAwait(false);
            }
        }
    }

    public static Task<T> RunAsync<T>(Func<T> function) => CallAsync(() => Task.FromResult(function()));
}
