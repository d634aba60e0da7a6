using System.Collections.Concurrent;
using System.Diagnostics;
using System.Text;

namespace Durahub.Testing;

/// <summary>One process of the binary, as a server or as a command. Its input stays open as long as this process lives.</summary>
internal sealed class ChildProcess : IAsyncDisposable
{
    private static readonly string[] VariablesOfOtherServers = ["DURAHUB_", "DTS_"];

    private readonly Process process;
    private readonly ConcurrentQueue<string> errors = new();
    private readonly Task readingErrors;

    public ChildProcess(string program, IEnumerable<string> arguments, string? connectionString = null)
    {
        var start = new ProcessStartInfo(program, arguments)
        {
            CreateNoWindow = true,
            RedirectStandardInput = true,
            RedirectStandardOutput = true,
            RedirectStandardError = true,
            StandardOutputEncoding = Encoding.UTF8,
            StandardErrorEncoding = Encoding.UTF8,
        };
        foreach (string name in start.Environment.Keys.ToList())
        {
            if (VariablesOfOtherServers.Any(prefix => name.StartsWith(prefix, StringComparison.OrdinalIgnoreCase)))
            {
                start.Environment.Remove(name);
            }
        }

        if (connectionString is not null)
        {
            start.Environment["DURAHUB_ENDPOINT"] = connectionString;
        }

        process = Process.Start(start)!;

        // On Windows, each waiting read of a pipe blocks a thread. Parallel tests must not use up the pool.
        readingErrors = Task.Factory.StartNew(ReadErrors, default, TaskCreationOptions.LongRunning, TaskScheduler.Default);
    }

    public StreamReader Output => process.StandardOutput;

    public string Errors => string.Join('\n', errors);

    public void CloseInput() => process.StandardInput.Close();

    /// <summary>Returns the exit code. <see cref="Errors"/> is complete afterwards.</summary>
    public async Task<int> WaitAsync()
    {
        await Task.WhenAll(process.WaitForExitAsync(), readingErrors).ConfigureAwait(false);
        return process.ExitCode;
    }

    public async ValueTask DisposeAsync()
    {
        process.Kill();
        await WaitAsync().ConfigureAwait(false);
        CloseInput();
        Output.Dispose();
        process.Dispose();
    }

    private void ReadErrors()
    {
        using StreamReader reader = process.StandardError;
        while (reader.ReadLine() is { } line)
        {
            errors.Enqueue(line);
        }
    }
}
