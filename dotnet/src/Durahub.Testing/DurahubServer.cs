using System.Text.Json.Nodes;
using System.Text.RegularExpressions;

namespace Durahub.Testing;

/// <summary>
/// A server for one test: in memory, on free ports, with its own clock and an empty task hub. It ends when it is disposed,
/// or when this process ends. <c>DURAHUB_*</c> variables have no effect on it.
/// </summary>
/// <remarks>
/// A wait for an instance that <c>hold_on</c> holds fails at once, unless the setting <c>fail_waits_on_hold</c> is false.
/// </remarks>
public sealed class DurahubServer : IAsyncDisposable
{
    private const int StartSeconds = 30;
    private const int ReportedInstances = 5;

    private readonly string program;
    private readonly ChildProcess process;
    private readonly string banner;
    private readonly Action<string>? output;
    private bool isDisposed;

    private DurahubServer(string program, ChildProcess process, string banner, Action<string>? output) =>
        (this.program, this.process, this.banner, this.output) = (program, process, banner, output);

    /// <summary>The connection string, for the portable SDK, DTFx and Durable Functions.</summary>
    public string ConnectionString => FromBanner(@"(Endpoint=\S+)");

    /// <summary>The URL of the gRPC port. A client that knows only this address uses the task hub <c>default</c>.</summary>
    public string Endpoint => FromBanner("Endpoint=([^;]+)");

    /// <summary>The name of the task hub: <c>default</c>, or the first name of the setting <c>task_hubs</c>.</summary>
    public string TaskHub => FromBanner(@"TaskHub=([^;\s]+)");

    /// <summary>The URL of the dashboard and the REST API.</summary>
    public string Dashboard => FromBanner(@"Dashboard +(\S+)");

    /// <summary>The log of the server. It stays readable after the end.</summary>
    public string Log => process.Errors;

    /// <summary>Starts a server, and waits until it is ready.</summary>
    /// <param name="options">The options, or null for the defaults.</param>
    /// <param name="cancellationToken">Ends the start and the server.</param>
    /// <returns>The running server.</returns>
    /// <exception cref="InvalidOperationException">The server did not start. The message has its log.</exception>
    public static async Task<DurahubServer> StartAsync(
        DurahubServerOptions? options = null, CancellationToken cancellationToken = default)
    {
        options ??= new();
        string program = options.ProgramPath ?? PackagedProgram.Find();
        var process = new ChildProcess(program, ["serve", .. options.Flags()]);
        try
        {
            string banner = await ReadBannerAsync(process.Output)
                .WaitAsync(TimeSpan.FromSeconds(StartSeconds), cancellationToken).ConfigureAwait(false);
            return new DurahubServer(program, process, banner, options.Output);
        }
        catch (Exception error)
        {
            await process.DisposeAsync().ConfigureAwait(false);
            cancellationToken.ThrowIfCancellationRequested();
            string problem = error is TimeoutException ? $"was not ready within {StartSeconds} s" : "did not start";
            throw new InvalidOperationException($"The server {problem}. Its log:\n{process.Errors}", error);
        }
    }

    /// <summary>Moves the clock forward, and runs the timers on the way.</summary>
    /// <param name="duration">The time to skip.</param>
    /// <returns>The new time of the server.</returns>
    public async Task<DateTimeOffset> AdvanceAsync(TimeSpan duration)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(duration, TimeSpan.Zero);
        long milliseconds = (long)Math.Ceiling(duration.TotalMilliseconds);
        JsonNode answer = await ReadJsonAsync("time", "advance", $"{milliseconds}ms").ConfigureAwait(false);
        if (answer["warning"] is { } warning)
        {
            (output ?? Console.Error.WriteLine)($"{nameof(AdvanceAsync)}: {warning}");
        }

        return (DateTimeOffset)answer["now"]!;
    }

    /// <summary>Waits until the running work is done.</summary>
    /// <returns>The time of the server.</returns>
    public Task<DateTimeOffset> NowAsync() => AdvanceAsync(TimeSpan.Zero);

    /// <summary>Lists the instances. For the first active ones, it adds what they wait for, and their steps.</summary>
    /// <returns>A text for people.</returns>
    public async Task<string> ReportAsync()
    {
        JsonNode active = await ReadJsonAsync(
            "instance", "list", "status:pending,running,suspended", $"--limit={ReportedInstances}").ConfigureAwait(false);
        List<Task<string>> parts = [RunAsync("instance", "list")];
        foreach (string id in active["instances"]!.AsArray().Select(it => (string)it!["instanceId"]!))
        {
            parts.Add(RunAsync("instance", "get", "--", id));
            parts.Add(RunAsync("instance", "steps", "--", id));
        }

        return string.Join('\n', await Task.WhenAll(parts).ConfigureAwait(false));
    }

    /// <summary>Runs a command of the binary for this server, such as <c>RunAsync("instance", "list")</c>.</summary>
    /// <param name="arguments">The words of the command.</param>
    /// <returns>Its output.</returns>
    /// <exception cref="InvalidOperationException">The command has failed.</exception>
    public async Task<string> RunAsync(params string[] arguments)
    {
        // The server of another test may have the port by now.
        ObjectDisposedException.ThrowIf(isDisposed, this);
        var command = new ChildProcess(program, arguments, ConnectionString);
        await using (command.ConfigureAwait(false))
        {
            command.CloseInput();
            string printed = await command.Output.ReadToEndAsync().ConfigureAwait(false);
            int code = await command.WaitAsync().ConfigureAwait(false);
            return code == 0 ? printed : throw new InvalidOperationException(
                $"durahub {string.Join(' ', arguments)} ended with code {code}:\n{command.Errors}");
        }
    }

    /// <summary>Writes the report and the log to <see cref="DurahubServerOptions.Output"/>, and ends the server.</summary>
    /// <returns>A task that completes when the server has ended.</returns>
    public async ValueTask DisposeAsync()
    {
        if (isDisposed)
        {
            return;
        }

        try
        {
            output?.Invoke($"{await ReportOrErrorAsync().ConfigureAwait(false)}\n{Log}");
        }
        finally
        {
            isDisposed = true;
            await process.DisposeAsync().ConfigureAwait(false);
        }
    }

    /// <summary>Reads the text that a server prints when it is ready, up to the empty line behind the addresses.</summary>
    private static async Task<string> ReadBannerAsync(StreamReader reader)
    {
        string text = "";
        while (await reader.ReadLineAsync().ConfigureAwait(false) is { } line)
        {
            if (line.Length == 0 && text.Contains("Endpoint=", StringComparison.Ordinal))
            {
                // The server does not listen on ::1, which "localhost" may mean.
                return text.Replace("//localhost:", "//127.0.0.1:", StringComparison.Ordinal);
            }

            text += line + '\n';
        }

        throw new EndOfStreamException("The server has ended.");
    }

    /// <summary>An exception at the end of a test would hide the test's own failure.</summary>
    private async Task<string> ReportOrErrorAsync()
    {
        try
        {
            return await ReportAsync().ConfigureAwait(false);
        }
        catch (InvalidOperationException error)
        {
            return error.Message;
        }
    }

    private async Task<JsonNode> ReadJsonAsync(params string[] arguments) =>
        JsonNode.Parse(await RunAsync([.. arguments, "--output=json"]).ConfigureAwait(false))!;

    private string FromBanner(string pattern) => Regex.Match(banner, pattern) is { Success: true } found
        ? found.Groups[1].Value
        : throw new InvalidOperationException($"The server does not offer this address. Check its settings:\n{banner}");
}
