using System.Collections.Concurrent;
using System.Diagnostics;
using System.Text.Json;
using Microsoft.Azure.WebJobs.Script.Workers;

namespace Durahub.TestHost;

/// <summary>
/// A child process that runs the Python or Node app. Each line is one call or one answer. As in the Functions host, a crash
/// fails the running calls, and the next call gets a new process.
/// </summary>
public sealed class Bridge : IDisposable
{
    private readonly ProcessStartInfo start;
    private readonly ConcurrentDictionary<int, TaskCompletionSource<string>> open = new();
    private Process? child;
    private int lastId;

    public Bridge(string[] command)
    {
        start = new ProcessStartInfo(command[0], command[1..]) { RedirectStandardInput = true, RedirectStandardOutput = true };
        child = StartChild();
    }

    public Task<string> CallAsync(string name, string payload) => LanguageWorker.CallAsync(() =>
    {
        int id = Interlocked.Increment(ref lastId);
        var answer = new TaskCompletionSource<string>(TaskCreationOptions.RunContinuationsAsynchronously);
        lock (start)
        {
            open[id] = answer;
            child ??= StartChild();
            child.StandardInput.WriteLine(JsonSerializer.Serialize(new { id, name, payload }));
        }

        return answer.Task;
    });

    public void Dispose() => child?.Kill();

    private Process StartChild()
    {
        Process process = Process.Start(start)!;
        new Thread(() => ReadAnswers(process)) { IsBackground = true }.Start();
        return process;
    }

    private void ReadAnswers(Process process)
    {
        while (process.StandardOutput.ReadLine() is { } line)
        {
            JsonElement answer = JsonSerializer.Deserialize<JsonElement>(line);
            open.Remove(answer.GetProperty("id").GetInt32(), out TaskCompletionSource<string>? call);
            if (answer.TryGetProperty("error", out JsonElement error))
            {
                // The Functions host reports the error of a language worker with this text.
                call!.SetException(new IOException($"Result: Failure\nException: {error}\nStack: {answer.GetProperty("stack")}"));
            }
            else
            {
                call!.SetResult(answer.GetProperty("result").GetString()!);
            }
        }

        process.WaitForExit();
        lock (start)
        {
            child = null;
            foreach (TaskCompletionSource<string> call in open.Values)
            {
                call.SetException(new WorkerProcessExitException(App.Settings["app"]!, process.ExitCode));
            }

            open.Clear();
        }
    }
}
