using System.Collections.Concurrent;
using System.Diagnostics;
using System.Text.Json;

namespace Durahub.TestHost;

/// <summary>A child process that runs the Python or Node app. Each line is one call or one answer.</summary>
public sealed class Bridge : IDisposable
{
    private readonly Process child;
    private readonly ConcurrentDictionary<int, TaskCompletionSource<string>> open = new();
    private int lastId;

    public Bridge(string[] command)
    {
        var start = new ProcessStartInfo(command[0], command[1..]) { RedirectStandardInput = true, RedirectStandardOutput = true };
        child = Process.Start(start)!;
        new Thread(ReadAnswers) { IsBackground = true }.Start();
    }

    public Task<string> CallAsync(string name, string payload) => LanguageWorker.CallAsync(() =>
    {
        int id = Interlocked.Increment(ref lastId);
        TaskCompletionSource<string> answer = open[id] = new(TaskCreationOptions.RunContinuationsAsynchronously);
        lock (child)
        {
            child.StandardInput.WriteLine(JsonSerializer.Serialize(new { id, name, payload }));
        }

        return answer.Task;
    });

    public void Dispose()
    {
        child.Kill();
        child.Dispose();
    }

    private void ReadAnswers()
    {
        while (child.StandardOutput.ReadLine() is { } line)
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

        foreach (TaskCompletionSource<string> call in open.Values)
        {
            call.SetException(new IOException("The app has ended."));
        }
    }
}
