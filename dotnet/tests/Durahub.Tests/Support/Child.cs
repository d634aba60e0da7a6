using System.Collections.Concurrent;
using System.Diagnostics;

namespace Durahub.Tests.Support;

/// <summary>A process whose output is kept. It is killed when the test ends.</summary>
public sealed class Child : IDisposable
{
    private readonly Process process;
    private readonly ConcurrentQueue<string> lines = new();

    public Child(string program, IEnumerable<string> arguments)
    {
        var start = new ProcessStartInfo(program, arguments)
        {
            RedirectStandardInput = true,
            RedirectStandardOutput = true,
            RedirectStandardError = true,
        };
        start.Environment["no_proxy"] = "127.0.0.1,localhost";
        Arguments = start.ArgumentList;
        process = Process.Start(start)!;

        // Reads of a pipe block a thread, and the thread pool of a small machine has few.
        Output = Task.WhenAll(new[] { process.StandardOutput, process.StandardError }.Select(reader => Task.Factory.StartNew(
            () =>
            {
                while (reader.ReadLine() is { } line)
                {
                    lines.Enqueue(line);
                }
            },
            TaskCreationOptions.LongRunning)));
    }

    public IReadOnlyList<string> Arguments { get; }

    public string Log => string.Join('\n', lines);

    private Task Output { get; }

    public async Task<string> LineAsync(string part)
    {
        string? Find() => lines.FirstOrDefault(line => line.Contains(part, StringComparison.Ordinal));
        await Wait.UntilAsync(() => Find() is not null || Output.IsCompleted, $"a line contains \"{part}\"");
        return Find() ?? throw new InvalidOperationException($"The process has ended without \"{part}\":\n{Log}");
    }

    public void CloseInput() => process.StandardInput.Close();

    public async Task<int> ExitCodeAsync()
    {
        await Task.WhenAll(process.WaitForExitAsync(), Output).WaitAsync(Wait.Limit);
        return process.ExitCode;
    }

    public void Kill()
    {
        process.Kill(entireProcessTree: true);
        process.WaitForExit();
    }

    public void Dispose() => Kill();
}
