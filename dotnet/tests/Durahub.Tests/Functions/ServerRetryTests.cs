using System.Text.Json.Nodes;
using static Durahub.Tests.Support.Payouts;

namespace Durahub.Tests.Functions;

/// <summary>The server retries the activities of each kind of app (S23).</summary>
public sealed class ServerRetryTests
{
    public static TheoryData<string> Apps => ["in-process", "isolated", "python", "python2", "node"];

    [Theory]
    [MemberData(nameof(Apps))]
    public async Task Payouts_outlast_an_outage(string app)
    {
        using Payouts payouts = await StartAsync();
        using FunctionsHost host = await FunctionsHost.StartAsync(app, payouts.Node.ConnectionString());
        await payouts.CheckOutageAsync((id, account) => host.BeginAsync("payout", id, account));
    }

    [Theory]
    [MemberData(nameof(Apps))]
    public async Task An_entry_lets_its_errors_reach_the_code(string app)
    {
        using Payouts payouts = await StartAsync();
        using FunctionsHost host = await FunctionsHost.StartAsync(app, payouts.Node.ConnectionString());
        Task<List<string>> MatchingAsync(string seller) => payouts.MatchingEntriesAsync((id, account) => host.BeginAsync("payout", id, account), seller);

        Assert.Equal([ByType, ByMessage], await MatchingAsync("declined"));

        // The language workers of Python and Node tell the host no cause.
        Assert.Equal(app is "python" or "python2" or "node" ? [ByWrapper] : [ByType, ByMessage, ByWrapper], await MatchingAsync("wrapped"));
        if (app == "node")
        {
            Assert.Equal([ByMessage], await MatchingAsync("nameless"));
        }
    }

    /// <summary>
    /// A deploy schedules its new activity, and is rolled back before the activity runs. The newer host must come first,
    /// because only an isolated app schedules a name that it does not know.
    /// </summary>
    [Theory]
    [InlineData("in-process", "Microsoft.Azure.WebJobs.Extensions.DurableTask.FunctionFailedException")]
    [InlineData("isolated", "DurableTask.Core.Exceptions.TaskFailureException")]
    [InlineData("python", "Microsoft.Azure.WebJobs.Extensions.DurableTask.FunctionFailedException")]
    [InlineData("node", "Microsoft.Azure.WebJobs.Extensions.DurableTask.FunctionFailedException")]
    public async Task An_unknown_activity_is_retried_until_a_deploy_brings_it(string app, string errorType)
    {
        using Payouts payouts = await StartAsync();
        Task<FunctionsHost> StartHostAsync(string functions) => FunctionsHost.StartAsync(app, payouts.Node.ConnectionString(), $"functions={functions}");
        await payouts.LimitAsync("Insure", "--pause");
        using (FunctionsHost newer = await StartHostAsync("newer"))
        {
            await newer.BeginAsync("newer", "order");
            await Wait.UntilAsync(async () => await payouts.FirstStepAsync("order") is not null);
            await newer.StopAsync();
        }

        using (FunctionsHost old = await StartHostAsync("older"))
        {
            // The server keeps a name from the other hosts until a minute after its last host has gone.
            await payouts.LimitAsync("Insure", "--resume");
            await payouts.Node.AskAsync("time", "advance", "10m");
            Assert.Equal("retried", await payouts.FirstOutcomeAsync("order"));
            JsonNode failure = await payouts.LastFailureAsync();
            Assert.Equal(errorType, (string?)failure["errorType"]);
            Assert.False((bool)failure["isNonRetriable"]!);
            await old.StopAsync();
        }

        using FunctionsHost repaired = await StartHostAsync("newer");
        Assert.Equal("insured order", await payouts.OutputAfterPauseAsync("order"));
    }
}
