using System.Collections.Concurrent;
using DurableTask.Core;
using Durahub.TestHost;
using static Durahub.Tests.Support.Payouts;

namespace Durahub.Tests.Dtfx;

/// <summary>The server retries the activities of a DTFx program (S23).</summary>
public sealed class ServerRetryTests
{
    private readonly ConcurrentDictionary<string, string> accounts = [];

    [Fact]
    public async Task Payouts_outlast_an_outage()
    {
        using Payouts payouts = await StartAsync();
        await using DtfxApp app = await WithPay(Shop(payouts)).StartAsync();
        await payouts.CheckOutageAsync(BeginOn(app));
    }

    [Theory]
    [InlineData(ErrorPropagationMode.SerializeExceptions)]
    [InlineData(ErrorPropagationMode.UseFailureDetails)]
    public async Task An_entry_finds_the_type_the_message_and_the_cause(ErrorPropagationMode errors)
    {
        using Payouts payouts = await StartAsync();
        await using DtfxApp app = await WithPay(Shop(payouts)).StartAsync(errors);
        Assert.Equal([ByType, ByMessage], await payouts.MatchingEntriesAsync(BeginOn(app), "declined"));
        Assert.Equal([ByType, ByMessage, ByWrapper], await payouts.MatchingEntriesAsync(BeginOn(app), "wrapped"));
    }

    /// <summary>These are the defaults of DTFx. It then gives the provider neither the type nor the cause.</summary>
    [Fact]
    public async Task Without_details_an_entry_finds_only_the_message()
    {
        using Payouts payouts = await StartAsync();
        await using DtfxApp app = await WithPay(Shop(payouts)).StartAsync();
        app.Worker.TaskActivityDispatcher.IncludeDetails = false;
        Assert.Equal([ByMessage], await payouts.MatchingEntriesAsync(BeginOn(app), "declined"));
        Assert.Equal([ByWrapper], await payouts.MatchingEntriesAsync(BeginOn(app), "wrapped"));
    }

    /// <summary>DTFx reports no failure for an unknown name. So the server sends the activity again, but counts no attempt.</summary>
    [Fact]
    public async Task An_unknown_activity_is_handed_back_until_a_deploy_brings_it()
    {
        using Payouts payouts = await StartAsync();
        await using (DtfxApp old = await Shop(payouts).StartAsync())
        {
            await BeginOn(old)("order", Path.Combine(payouts.Node.Folder, "ann"));
            await Wait.UntilAsync(async () => await payouts.Node.MetricAsync("durahub_work_items_returned_total") > 0);
            Assert.Null((await payouts.FirstStepAsync("order"))!["serverRetries"]);
        }

        await using DtfxApp newer = await WithPay(Shop(payouts)).StartAsync();
        Assert.Equal("\"paid\"", await newer.OutputAsync("order"));
    }

    private static DtfxApp Shop(Payouts payouts)
    {
        var app = DtfxApp.On(payouts.Node.Endpoint, it => it.TaskHub = "default");
        app.Orchestration("Payout", flow => Bank.ReceiptAsync(flow.CallAsync<string>("Pay", flow.Id)));
        return app;
    }

    private DtfxApp WithPay(DtfxApp app)
    {
        app.Activity("Pay", (string id) => Task.FromResult(Bank.Pay(accounts[id])));
        return app;
    }

    private Begin BeginOn(DtfxApp app) => (id, account) =>
    {
        accounts[id] = account;
        return app.BeginAsync("Payout", id: id);
    };
}
