namespace Durahub.Tests.Functions;

/// <summary>Two apps in one task hub.</summary>
public sealed class SharedTaskHubTests
{
    /// <summary>R10.19</summary>
    [Theory]
    [InlineData("in-process", false)]
    [InlineData("isolated", true)]
    public async Task An_http_call_waits_for_a_host_that_has_its_orchestrator(string app, bool filters)
    {
        using Node node = await Node.StartAsync("--ephemeral");
        Task<FunctionsHost> StartHostAsync(params string[] settings) => FunctionsHost.StartAsync(
            app, node.ConnectionString(), [$":storageProvider:workItemFilteringEnabled={filters}", .. settings]);
        Task LimitAsync(string flag) => node.AskAsync("hub", "limit", "default", "--activity", "BuiltIn::HttpActivity", flag);
        using FunctionsHost reports = await StartHostAsync("AzureWebJobs.Scenario.Disabled=true");

        // The pause keeps the call until only the other app runs.
        await LimitAsync("--pause");
        using (FunctionsHost payments = await StartHostAsync())
        {
            await payments.BeginAsync("http", "pay", reports.Address + "/hello");
            await payments.UntilAsync("instances/pay", it => it.Status == "Running");
            await payments.StopAsync();
        }

        await LimitAsync("--resume");
        await Wait.UntilAsync(async () => (await node.RestAsync("hubs/default/unclaimed")).ToJsonString().Contains("HttpActivity"));

        using FunctionsHost restarted = await StartHostAsync();
        Assert.Equal("Completed", (await restarted.EndAsync("pay")).Status);
    }
}
