namespace Durahub.Testing;

/// <summary>The options of a <see cref="DurahubServer"/>.</summary>
public sealed class DurahubServerOptions
{
    /// <summary>When the clock moves to the next timer by itself. By default, it never does.</summary>
    public TimeSkipping SkipTime { get; set; }

    /// <summary>Whether the schedules of the file in the setting <c>apply</c> begin paused.</summary>
    public bool PauseSchedules { get; set; }

    /// <summary>Keys of the configuration file with their values, such as <c>["max_payload_bytes"] = "4MiB"</c>.</summary>
    public IDictionary<string, string> Settings { get; } = new Dictionary<string, string>();

    /// <summary>
    /// The output of the test, such as <c>output.WriteLine</c> in xunit. It gets warnings, and at the end the report and the
    /// log. Without it, warnings go to standard error.
    /// </summary>
    public Action<string>? Output { get; set; }

    /// <summary>The path of a binary that replaces the one of this package.</summary>
    public string? ProgramPath { get; set; }

    internal IEnumerable<string> Flags()
    {
        var flags = new Dictionary<string, string>
        {
            ["ephemeral"] = "true",
            ["exit-when-input-closes"] = "true",
            ["grpc-addr"] = "127.0.0.1:0",
            ["http-addr"] = "127.0.0.1:0",
            ["peer-addr"] = "127.0.0.1:0",
            ["log-format"] = "text",
            ["skip-time"] = SkipTime == TimeSkipping.Always ? "true" : "false",
            ["skip-time-while-waiting"] = SkipTime == TimeSkipping.WhileWaiting ? "true" : "false",
        };
        if (PauseSchedules)
        {
            flags["apply-pause-schedules"] = "true";
        }

        foreach ((string name, string value) in Settings)
        {
            flags[name.Replace('_', '-').Replace('.', '-')] = value;
        }

        // Only an ephemeral server accepts this setting.
        flags.TryAdd("fail-waits-on-hold", flags["ephemeral"]);
        return flags.Select(flag => $"--{flag.Key}={flag.Value}");
    }
}
