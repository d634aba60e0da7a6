using System.Text.Json;
using System.Text.Json.Nodes;

namespace Durahub.Tests.Functions;

/// <summary>A process of the test host, and a client of its HTTP management API.</summary>
public sealed class FunctionsHost : IDisposable
{
    private static readonly HttpClient Http = new(new SocketsHttpHandler { UseProxy = false }) { Timeout = Wait.Limit };

    private FunctionsHost(Child process) => Process = process;

    public Child Process { get; }

    public string Address { get; private set; } = "";

    /// <summary>Starts a host, and waits until its worker runs.</summary>
    /// <param name="app">The name of an app.</param>
    /// <param name="connectionString">That of Durahub, or null for Microsoft's provider on Azurite.</param>
    /// <param name="settings">Each is <c>KEY=VALUE</c>. A key that begins with a colon is below <c>durableTask</c> in host.json.</param>
    public static async Task<FunctionsHost> StartAsync(string app, string? connectionString, params string[] settings)
    {
        FunctionsHost host = Launch(app, connectionString, settings);
        host.Address = (await host.Process.LineAsync("listening on")).Split(' ')[^1];
        return host;
    }

    /// <summary>Like <see cref="StartAsync"/>, but does not wait.</summary>
    public static FunctionsHost Launch(string app, string? connectionString, params string[] settings)
    {
        string[] provider = connectionString is null
            ? [$"AzureWebJobsStorage={Setup.Azurite}", ":storageProvider:maxQueuePollingInterval=00:00:00.2", ":storageProvider:partitionCount=1"]
            : [$"Orders={connectionString}", ":storageProvider:type=durahub", ":storageProvider:connectionStringName=Orders"];
        string[] bridge = app switch
        {
            "python" => [Path.Combine(Setup.Libraries, "bin/python"), "-B", Path.Combine(Setup.Sources, "apps/app.py")],
            "python2" => [Setup.Python2, "-B", Path.Combine(Setup.Sources, "apps/app2.py")],
            "node" => ["env", $"NODE_PATH={Setup.Libraries}/node_modules", "node", Path.Combine(Setup.Sources, "apps/app.mjs")],
            _ => [],
        };
        IEnumerable<string> all = [$"app={app}", .. bridge.Select((word, index) => $"bridge:{index}={word}"), .. provider, .. settings];
        return new(new Child("dotnet", [
            Setup.TestHost, .. all.Select(it => it[0] == ':' ? $"--AzureWebJobs:extensions:durableTask{it}" : $"--{it}")]));
    }

    /// <summary>The keys of the activities that the hosts with this folder have begun.</summary>
    public static IEnumerable<string> Runs(string folder) => Directory.GetFiles(folder, "runs-*").SelectMany(File.ReadAllLines);

    /// <summary>Calls the management API. A path that begins with a slash or a scheme is taken as it is.</summary>
    public async Task<Answer> SendAsync(HttpMethod method, string path, object? body = null, (string Name, string Value)? header = null)
    {
        using var request = new HttpRequestMessage(method, new Uri(new Uri(Address + "/runtime/webhooks/durabletask/"), path));
        request.Content = body is null ? null : new StringContent(JsonSerializer.Serialize(body));
        if (header is var (name, value))
        {
            request.Headers.Add(name, value);
        }

        using HttpResponseMessage response = await Http.SendAsync(request);
        string text = await response.Content.ReadAsStringAsync();
        string? next = response.Headers.TryGetValues("x-ms-continuation-token", out IEnumerable<string>? tokens) ? tokens.Single() : null;
        return new Answer((int)response.StatusCode, text is ['{' or '[', ..] ? JsonNode.Parse(text) : text, next);
    }

    public Task<Answer> GetAsync(string path) => SendAsync(HttpMethod.Get, path);

    public Task<Answer> PostAsync(string path, object? body = null) => SendAsync(HttpMethod.Post, path, body);

    /// <summary>Starts a scenario of the app. Its key is the id of the instance, unless another is given.</summary>
    public async Task<Answer> BeginAsync(string scenario, string id, string? key = null, int number = 0)
    {
        Answer answer = await PostAsync($"orchestrators/Scenario/{id}", Input(scenario, key ?? id, number));
        Assert.True(answer.Code == 202, answer.ToString());
        return answer;
    }

    /// <summary>Python and Node read names in lower case. The isolated SDK needs those of the record.</summary>
    public object Input(string scenario, string key, int number = 0) => Process.Arguments.Contains("--app=isolated")
        ? new { Scenario = scenario, Key = key, Number = number }
        : new { scenario, key, number };

    public async Task<Answer> UntilAsync(string path, Func<Answer, bool> condition)
    {
        Answer answer = null!;
        try
        {
            await Wait.UntilAsync(async () => condition(answer = await GetAsync(path)));
        }
        catch (Exception error)
        {
            throw new TimeoutException($"{path} still answers {answer.Code} {answer.Body?.ToJsonString()}\n{Process.Log}", error);
        }

        return answer;
    }

    public Task<Answer> EndAsync(string id) => UntilAsync($"instances/{id}", it => it.Status is "Completed" or "Failed" or "Terminated");

    /// <summary>Waits until the scenario "event" waits for its event.</summary>
    public Task<Answer> WaitingAsync(string id) =>
        UntilAsync($"instances/{id}", it => it.Status == "Running" && it.Body!["customStatus"] is not null);

    /// <summary>Stops the host as SIGINT does. Its running work has ten seconds.</summary>
    public async Task StopAsync()
    {
        Process.CloseInput();
        Assert.True(await Process.ExitCodeAsync() == 0, Process.Log);
    }

    public void Dispose() => Process.Dispose();

    public sealed record Answer(int Code, JsonNode? Body, string? ContinuationToken)
    {
        public string? Status => (string?)(Body as JsonObject)?["runtimeStatus"];

        public JsonNode? Output => (Body as JsonObject)?["output"];
    }
}
