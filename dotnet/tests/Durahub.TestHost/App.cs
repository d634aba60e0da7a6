using System.Collections.Concurrent;
using Microsoft.Extensions.Configuration;

namespace Durahub.TestHost;

/// <summary>The input of the orchestrator. Each app has the same scenarios, as far as its library allows.</summary>
public sealed record Input(string Scenario, string Key = "", int Number = 0);

/// <summary>What the two .NET apps share.</summary>
public static class App
{
    /// <summary>A JSON parser may rewrite a text that looks like a date.</summary>
    public const string DateLike = "2024-01-02T03:04:05.000Z";

    private static readonly ConcurrentDictionary<string, int> OwnAttempts = new();

    /// <summary>How often the activity Flaky has run for each key.</summary>
    public static IDictionary<string, int> Attempts => SharedAttempts is { } folder
        ? folder.GetFiles().ToDictionary(file => file.Name, file => (int)file.Length)
        : OwnAttempts;

    public static IConfiguration Settings { get; set; } = null!;

    public static Books Books => new(Settings["folder"]!);

    /// <summary>The JSON that the function Client has produced.</summary>
    public static string? ClientResult { get; set; }

    /// <summary>Whether this host runs a deploy whose code does not fit the old histories.</summary>
    public static bool IsChanged => Settings.GetValue("changed", false);

    /// <summary>Whether this host runs the deploy that breaks some subscriptions.</summary>
    public static bool HasBug => Settings.GetValue("hasBug", false);

    /// <summary>Several hosts count together in this folder. The file of a key has one byte for each attempt.</summary>
    private static DirectoryInfo? SharedAttempts => Settings["attempts"] is { } path ? Directory.CreateDirectory(path) : null;

    public static int CountAttempt(string key)
    {
        if (SharedAttempts is not { } folder)
        {
            return OwnAttempts.AddOrUpdate(key, 1, (_, last) => last + 1);
        }

        using FileStream file = File.Open(Path.Combine(folder.FullName, key), FileMode.Append);
        file.WriteByte(0);
        return (int)file.Position;
    }

    /// <summary>Runs steps with results of 100 bytes. Returns the orchestration's time before the first and after each.</summary>
    public static async Task<List<long>> SequenceAsync(int steps, Func<string, Task> echo, Func<DateTimeOffset> now)
    {
        List<long> times = [now().ToUnixTimeMilliseconds()];
        for (int step = 0; step < steps; step++)
        {
            await echo(new string('x', 100));
            times.Add(now().ToUnixTimeMilliseconds());
        }

        return times;
    }

    /// <summary>Fails as often as the input says, and then returns the number of the attempt.</summary>
    public static int Flaky(Input input)
    {
        int attempt = CountAttempt(input.Key);
        return attempt > input.Number ? attempt : throw new TimeoutException("no answer from the bank");
    }

    /// <summary>Records a side effect in a file. Then waits while a file with the name of the key exists.</summary>
    public static async Task<string> WorkAsync(string key)
    {
        string folder = Settings["folder"]!;
        lock (OwnAttempts)
        {
            File.AppendAllLines(Path.Combine(folder, $"runs-{Environment.ProcessId}"), [key]);
        }

        while (File.Exists(Path.Combine(folder, key)))
        {
            await Task.Delay(20);
        }

        return key;
    }
}
