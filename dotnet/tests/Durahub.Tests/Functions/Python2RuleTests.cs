using System.Net;
using System.Text.Json.Nodes;
using System.Text.RegularExpressions;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;

namespace Durahub.Tests.Functions;

/// <summary>
/// Durahub's rules and commands with the library 2.0 for Python, and what differs in 1.x. In 2.0, <c>call_http</c> starts a hidden
/// child, which calls a hidden activity.
/// </summary>
public sealed class Python2RuleTests
{
    private const string HttpChild = "BuiltIn__HttpPollOrchestrator";
    private const string HttpActivity = "BuiltIn__HttpActivity";

    /// <summary>The order's timer cannot end the retries of an activity that belongs to a child.</summary>
    [Fact]
    public async Task A_pattern_sends_no_request_after_the_order_has_given_up()
    {
        using Payouts payouts = await Payouts.StartAsync();
        using FunctionsHost host = await FunctionsHost.StartAsync("python2", payouts.Node.ConnectionString());
        using var bank = new HttpBank();
        await host.BeginAsync("http-race", "order", bank.Url);
        string child = await FirstFailureAsync(payouts.Node, host, "order");
        await payouts.Node.AskAsync("time", "advance", "10m");
        Assert.Equal("given up", (string?)(await host.EndAsync("order")).Output);

        bank.Open();
        string? status = await EndAfterPausesAsync(payouts.Node, host, child);
        Assert.Equal(("Failed", 0), (status, bank.Requests));
    }

    [Theory]
    [InlineData("python2", HttpActivity, "Completed", 1)]
    [InlineData("python", "BuiltIn::HttpActivity", "Completed", 1)]
    [InlineData("python", "*", "Failed", 0)]
    public async Task A_request_outlasts_an_outage_only_under_its_own_rule(string app, string rule, string end, int requests)
    {
        using var payouts = new Payouts();
        await payouts.Node.RunAsync("--ephemeral");
        await payouts.RuleAsync(rule, "--retry-for", "1d");
        using FunctionsHost host = await FunctionsHost.StartAsync(app, payouts.Node.ConnectionString());
        using var bank = new HttpBank();
        await host.BeginAsync("http", "order", bank.Url);
        await FirstFailureAsync(payouts.Node, host, "order");

        bank.Open();
        string? status = await EndAfterPausesAsync(payouts.Node, host, "order");
        Assert.Equal((end, requests), (status, bank.Requests));
    }

    /// <summary>R10.19</summary>
    [Theory]
    [InlineData("--activity", HttpActivity, true)]
    [InlineData("--activity", HttpActivity, false)]
    [InlineData("--orchestration", HttpChild, true)]
    [InlineData("--orchestration", HttpChild, false)]
    public async Task An_http_call_waits_for_a_host_that_has_its_orchestrator(string kind, string name, bool filters)
    {
        using Node node = await Node.StartAsync("--ephemeral");
        using var bank = new HttpBank();
        bank.Open();
        Task<FunctionsHost> StartHostAsync(params string[] settings) => FunctionsHost.StartAsync(
            "python2", node.ConnectionString(), [$":storageProvider:workItemFilteringEnabled={filters}", .. settings]);
        Task LimitAsync(string flag) => node.AskAsync("hub", "limit", "default", kind, name, flag);

        // The pause keeps the work until only the other app runs.
        await LimitAsync("--pause");
        using (FunctionsHost payments = await StartHostAsync())
        {
            await payments.BeginAsync("http", "pay", bank.Url);
            string child = await HttpInstanceAsync(node, "pay");
            await payments.UntilAsync($"instances/{child}", it => it.Status == (name == HttpChild ? "Pending" : "Running"));
            await payments.StopAsync();
        }

        using FunctionsHost reports = await StartHostAsync("AzureWebJobs.Scenario.Disabled=true");
        await LimitAsync("--resume");
        await Wait.UntilAsync(async () => bank.Requests > 0 || (await node.RestAsync("hubs/default/unclaimed")).ToJsonString().Contains(name));
        Assert.Equal(0, bank.Requests);

        using FunctionsHost restarted = await StartHostAsync();
        Assert.Equal("Completed", (await restarted.EndAsync("pay")).Status);
        Assert.Equal(1, bank.Requests);
    }

    /// <summary>The hidden child has the same id in each generation.</summary>
    [Theory]
    [InlineData("*", "Completed", 3)]
    [InlineData(HttpChild, "Failed", 1)]
    public async Task Only_its_exact_name_gives_the_hidden_child_the_rule_once(string rule, string status, int requests)
    {
        using Node node = await Node.StartAsync("--ephemeral");
        await node.AskAsync("hub", "rule", "default", "--orchestration", rule, "--once", "yes");
        using FunctionsHost host = await FunctionsHost.StartAsync("python2", node.ConnectionString());
        using var bank = new HttpBank();
        bank.Open();

        await host.BeginAsync("http-rounds", "monitor", bank.Url, number: 3);
        Assert.Equal((status, requests), ((await host.EndAsync("monitor")).Status, bank.Requests));
    }

    /// <summary>The libraries for Python do not show the source to the code, so a .NET orchestrator reads it.</summary>
    [Fact]
    public async Task A_restart_with_a_new_id_names_its_source()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        await using LambdaApp app = await LambdaApp.StartAsync(node.ConnectionString(), it => Task.FromResult<object?>(it.SourceInstanceId));
        async Task<string?> SourceOfAsync(string id)
        {
            await app.UntilAsync(id, OrchestrationRuntimeStatus.Completed);
            return (string?)(await app.Client.GetStatusAsync(id)).Output;
        }

        async Task<string> RestartAsync(string id) =>
            Regex.Match(await node.AskAsync("instance", "restart", id, "--new-id"), "(?m)^[0-9a-f]{32}$").Value;

        string first = await app.Client.StartNewAsync("Flow", "first");
        Assert.Null(await SourceOfAsync(first));
        string second = await app.Client.RestartAsync(first, restartWithNewInstanceId: true);
        Assert.Equal(first, await SourceOfAsync(second));

        Assert.Equal(first, await SourceOfAsync(await RestartAsync(first)));
        Assert.Equal(second, await SourceOfAsync(await RestartAsync(second)));
    }

    [Theory]
    [InlineData("python", """{"city":"Tokyo"}""", "failed", "failed", "failed", "42")]
    [InlineData("python2", """{"city":"Tokyo"}""", "\"Tokyo\"", "1", "[1,2]", "\"42\"")]
    public async Task Only_the_library_1_needs_an_object_as_its_input(string app, params string[] expected)
    {
        using Node node = await Node.StartAsync("--ephemeral");
        using FunctionsHost host = await FunctionsHost.StartAsync(app, node.ConnectionString());
        List<string> received = [];
        foreach (string input in new[] { """{"city":"Tokyo"}""", "\"Tokyo\"", "1", "[1,2]", "\"42\"" })
        {
            string id = $"input-{received.Count}";
            await node.AskAsync("instance", "start", "Mirror", "--id", id, "--input", input);
            FunctionsHost.Answer end = await host.EndAsync(id);
            received.Add(end.Status == "Completed" ? end.Output!["input"]!.ToJsonString() : "failed");
        }

        Assert.Equal(expected, received);
    }

    [Theory]
    [InlineData("python", Payouts.ByType, Payouts.ByMessage)]
    [InlineData("python2", Payouts.ByType)]
    public async Task The_type_matches_an_error_whose_message_has_two_lines(string app, params string[] expected)
    {
        using Payouts payouts = await Payouts.StartAsync();
        using FunctionsHost host = await FunctionsHost.StartAsync(app, payouts.Node.ConnectionString());
        Assert.Equal(expected, await payouts.MatchingEntriesAsync((id, account) => host.BeginAsync("payout", id, account), "two-lines"));
    }

    [Fact]
    public async Task The_usual_bugs_of_Python_are_held()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        await node.AskAsync("hub", "set", "default", "--hold-on", "bugs");
        using FunctionsHost host = await FunctionsHost.StartAsync("python2", node.ConnectionString());

        await host.BeginAsync("bug", "order");
        InstanceError error = await InstanceError.OfAsync(node, "order");
        Assert.True(error.IsHeld, $"{error}");
    }

    private static async Task<JsonNode?> FirstStepAsync(Node node, string id) =>
        (await node.RestAsync($"hubs/default/orchestrations/{id}/steps"))["items"]!.AsArray().FirstOrDefault();

    /// <summary>Waits for the first step of an instance. Returns the id of this child, or the instance's own if the step is an activity.</summary>
    private static async Task<string> HttpInstanceAsync(Node node, string id)
    {
        JsonNode? step = null;
        await Wait.UntilAsync(async () => (step = await FirstStepAsync(node, id)) is not null);
        return (string?)step!["kind"] == "child" ? (string)step["instanceId"]! : id;
    }

    /// <summary>Waits until the first request of an instance has failed. Returns the id of the instance that has the activity.</summary>
    private static async Task<string> FirstFailureAsync(Node node, FunctionsHost host, string id)
    {
        string owner = await HttpInstanceAsync(node, id);
        await host.UntilAsync($"instances/{owner}", it => it.Status is not null);
        await Wait.UntilAsync(async () =>
            await FirstStepAsync(node, owner) is { } step && (step["serverRetries"] is not null || (string?)step["state"] == "failed"));
        return owner;
    }

    /// <summary>Skips the pauses between attempts until an instance has ended, and returns its status.</summary>
    private static async Task<string?> EndAfterPausesAsync(Node node, FunctionsHost host, string id)
    {
        string? status = null;
        await Wait.UntilAsync(async () =>
        {
            await node.AskAsync("time", "advance", "5m");
            return (status = (await host.GetAsync($"instances/{id}")).Status) is "Completed" or "Failed";
        });
        return status;
    }

    /// <summary>A web server that refuses connections until it opens, and then counts its requests.</summary>
    private sealed class HttpBank : IDisposable
    {
        private readonly HttpListener listener = new();
        private int requests;

        public string Url { get; } = $"http://127.0.0.1:{Node.FreePort()}/";

        public int Requests => Volatile.Read(ref requests);

        public void Open()
        {
            listener.Prefixes.Add(Url);
            listener.Start();
            _ = AnswerAsync();
        }

        public void Dispose() => listener.Close();

        /// <summary>Ends with an exception when the listener closes.</summary>
        private async Task AnswerAsync()
        {
            while (true)
            {
                HttpListenerContext call = await listener.GetContextAsync();
                Interlocked.Increment(ref requests);
                call.Response.Close();
            }
        }
    }
}
