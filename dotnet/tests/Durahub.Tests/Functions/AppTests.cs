using System.Text.Encodings.Web;
using System.Text.Json;
using System.Text.Json.Nodes;

namespace Durahub.Tests.Functions;

/// <summary>
/// Each kind of app gets the same answers from Durahub as from Microsoft's provider for Azure Storage. The folder
/// <c>expected</c> has these answers, and <c>expected/differences.json</c> has the exceptions that the manual lists.
/// </summary>
[Trait("Reference", "yes")]
public abstract class AppTests(AppTests.Run run)
{
    private static readonly JsonSerializerOptions Readable = new() { WriteIndented = true, Encoder = JavaScriptEncoder.UnsafeRelaxedJsonEscaping };

    protected async Task CheckAsync(string scenario)
    {
        JsonObject seen = await run.Results[scenario];
        if (Setup.Reference is not null && scenario is "timers" or "traced")
        {
            // These scenarios return whether a timer was due when it fired. The queues of Azure Storage count whole seconds, so their
            // timers can fire early, as the manual says. Durahub must always answer true.
            seen["end"]![1] = true;
        }

        string file = Path.Combine(Setup.Sources, $"expected/{run.App}.json");
        JsonObject recorded = Read(file);
        if (Setup.Reference is not null && Environment.GetEnvironmentVariable("UPDATE_GOLDENFILES") == "1")
        {
            recorded[scenario] = seen.DeepClone();
            var sorted = recorded.OrderBy(it => it.Key, StringComparer.Ordinal).ToDictionary();
            await File.WriteAllTextAsync(file, JsonSerializer.Serialize(sorted, Readable) + "\n");
        }

        JsonNode expected = recorded[scenario]!;
        foreach (JsonNode? difference in Setup.Reference is null ? Read(Path.Combine(Setup.Sources, "expected/differences.json"))[run.App]!.AsArray() : [])
        {
            if ((string?)difference!["scenario"] == scenario)
            {
                JsonNode? ofLastRelease = Setup.Durahub == Setup.PreviousDurahub ? difference["lastRelease"] : null;
                expected[(string)difference["note"]!] = (ofLastRelease ?? difference["durahub"])?.DeepClone();
            }
        }

        IEnumerable<string> notes = expected.AsObject().Concat(seen).Select(it => it.Key).Distinct();
        string[] problems = [.. notes
            .Where(note => !JsonNode.DeepEquals(expected[note], seen[note]))
            .Select(note => $"{note}:\n  expected {expected[note]?.ToJsonString()}\n  seen     {seen[note]?.ToJsonString()}")];
        Assert.True(problems.Length == 0, string.Join('\n', problems));
    }

    /// <summary>The dashboard groups failures by the type that the app has thrown, although DTFx reports only text.</summary>
    protected async Task CheckErrorTypeAsync(string expected)
    {
        await run.Results["retries"];
        if (run.Node is not null)
        {
            string history = await run.Node.AskAsync("instance", "history", "retries", "--task-hub", run.TaskHub, "--output", "json");
            Assert.Matches($"\"error_?[Tt]ype\": ?\"{expected}\"", history);
        }
    }

    private static JsonObject Read(string file) => JsonNode.Parse(File.ReadAllText(file))!.AsObject();

    /// <summary>One host that runs all scenarios of an app side by side.</summary>
    public abstract class Run(string app, params string[] settings) : IAsyncLifetime
    {
        private FunctionsHost? host;

        public string App => app;

        /// <summary>Two hosts of one app run side by side, and on the reference they share a storage account.</summary>
        public string TaskHub { get; } = $"Scenarios{Guid.NewGuid():N}";

        public Node? Node { get; private set; }

        public Dictionary<string, Task<JsonObject>> Results { get; } = [];

        public async Task InitializeAsync()
        {
            Node = Setup.Reference is null ? await Node.StartAsync() : null;
            host = await FunctionsHost.StartAsync(app, Node?.ConnectionString(), [$":hubName={TaskHub}", ":defaultVersion=2", .. settings]);
            foreach (string name in Scenarios.Of(app).Where(it => it != Scenarios.Last))
            {
                Results[name] = new Scenarios(host, app, TaskHub).RunAsync(name);
            }

            Task others = Task.WhenAll(Results.Values);
            Results[Scenarios.Last] = others.ContinueWith(_ => new Scenarios(host, app, TaskHub).RunAsync(Scenarios.Last), TaskScheduler.Default).Unwrap();
        }

        public Task DisposeAsync()
        {
            host?.Dispose();
            Node?.Dispose();
            return Task.CompletedTask;
        }
    }
}

public sealed class InProcessTests(InProcessTests.Host run) : AppTests(run), IClassFixture<InProcessTests.Host>
{
    public static TheoryData<string> Names => [.. Scenarios.Of("in-process")];

    [Theory]
    [MemberData(nameof(Names))]
    public Task Scenario(string name) => CheckAsync(name);

    [Fact]
    public Task History_has_the_type_of_the_error() => CheckErrorTypeAsync("System.TimeoutException");

    /// <summary>With strict matching, an entity runs only if the provider gives it the app's version.</summary>
    public sealed class Host() : Run("in-process", Setup.Reference is null ? [":versionMatchStrategy=Strict"] : []);
}

public sealed class IsolatedTests(IsolatedTests.Host run) : AppTests(run), IClassFixture<IsolatedTests.Host>
{
    public static TheoryData<string> Names => [.. Scenarios.Of("isolated")];

    [Theory]
    [MemberData(nameof(Names))]
    public Task Scenario(string name) => CheckAsync(name);

    [Fact]
    public Task History_has_the_type_of_the_error() => CheckErrorTypeAsync("System.TimeoutException");

    public sealed class Host() : Run("isolated");
}

/// <summary>Extended sessions change no answer.</summary>
public sealed class InProcessTestsWithSessions(InProcessTestsWithSessions.Host run) : AppTests(run), IClassFixture<InProcessTestsWithSessions.Host>
{
    [Theory]
    [MemberData(nameof(InProcessTests.Names), MemberType = typeof(InProcessTests))]
    public Task Scenario(string name) => CheckAsync(name);

    public sealed class Host() : Run("in-process", $":extendedSessionsEnabled={Setup.Reference is null}");
}

public sealed class IsolatedTestsWithSessions(IsolatedTestsWithSessions.Host run) : AppTests(run), IClassFixture<IsolatedTestsWithSessions.Host>
{
    [Theory]
    [MemberData(nameof(IsolatedTests.Names), MemberType = typeof(IsolatedTests))]
    public Task Scenario(string name) => CheckAsync(name);

    public sealed class Host() : Run("isolated", $":extendedSessionsEnabled={Setup.Reference is null}");
}

public sealed class PythonTests(PythonTests.Host run) : AppTests(run), IClassFixture<PythonTests.Host>
{
    public static TheoryData<string> Names => [.. Scenarios.Of("python")];

    [Theory]
    [MemberData(nameof(Names))]
    public Task Scenario(string name) => CheckAsync(name);

    [Fact]
    public Task History_has_the_type_of_the_error() => CheckErrorTypeAsync("TimeoutError");

    public sealed class Host() : Run("python");
}

public sealed class Python2Tests(Python2Tests.Host run) : AppTests(run), IClassFixture<Python2Tests.Host>
{
    public static TheoryData<string> Names => [.. Scenarios.Of("python2")];

    [Theory]
    [MemberData(nameof(Names))]
    public Task Scenario(string name) => CheckAsync(name);

    [Fact]
    public Task History_has_the_type_of_the_error() => CheckErrorTypeAsync("TimeoutError");

    /// <summary>
    /// Filters must let the hidden child and the hidden activity of <c>call_http</c> through. The library's messages to an entity
    /// have no time, so with a reorder window, Azure Storage drops the second one as a duplicate.
    /// </summary>
    public sealed class Host() : Run(
        "python2", Setup.Reference is null ? ":storageProvider:workItemFilteringEnabled=true" : ":entityMessageReorderWindowInMinutes=0");
}

public sealed class NodeTests(NodeTests.Host run) : AppTests(run), IClassFixture<NodeTests.Host>
{
    public static TheoryData<string> Names => [.. Scenarios.Of("node")];

    [Theory]
    [MemberData(nameof(Names))]
    public Task Scenario(string name) => CheckAsync(name);

    [Fact]
    public Task History_has_the_type_of_the_error() => CheckErrorTypeAsync("RangeError");

    /// <summary>Filters must let the work of all scenarios through, including entities, locks and <c>callHttp</c>.</summary>
    public sealed class Host() : Run("node", ":storageProvider:workItemFilteringEnabled=true");
}
