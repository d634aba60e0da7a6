using DurableTask.Core.Entities;
using Durahub.DurableTask;

namespace Durahub.Tests.Functions;

/// <summary>Hosts that start without a server, and hosts that stop at a bad moment.</summary>
public sealed class StartAndStopTests
{
    /// <summary>After a failed start, the real host would pause for up to two minutes.</summary>
    [Fact]
    public async Task A_host_that_starts_during_an_outage_connects_when_the_server_is_back()
    {
        using var node = new Node();
        using FunctionsHost host = await FunctionsHost.StartAsync(
            "in-process", node.ConnectionString("late"), ":storageProvider:retryTimeout=00:00:01");
        Assert.Contains("Check that the server runs", await host.Process.LineAsync("gets no work, and keeps trying"));

        // The host has made no client call, so its worker must create the task hub.
        await node.RunAsync("--ephemeral");
        await host.Process.LineAsync("Connected to");
        await host.BeginAsync("timers", "order");
        Assert.Equal("Completed", (await host.EndAsync("order")).Status);
    }

    [Fact]
    public async Task A_host_that_starts_while_a_proxy_answers_404_connects_when_the_server_is_back()
    {
        using var node = new Node();
        ProxyWithoutRoutes proxy = await ProxyWithoutRoutes.StartAsync(node);
        using FunctionsHost host = await FunctionsHost.StartAsync("in-process", node.ConnectionString(), ":storageProvider:retryTimeout=00:00:00");
        Assert.Contains("404. Check Endpoint", await host.Process.LineAsync("gets no work, and keeps trying"));

        await proxy.DisposeAsync();
        await node.RunAsync("--ephemeral");
        await host.Process.LineAsync("Connected to");
    }

    /// <summary>Like the real host, the test host sees the stop only after its start.</summary>
    [Fact]
    public async Task A_host_that_waits_for_the_server_stops_before_its_retry_timeout()
    {
        using var node = new Node();
        using FunctionsHost host = FunctionsHost.Launch("in-process", node.ConnectionString(), ":storageProvider:retryTimeout=01:00:00");
        await host.Process.LineAsync("The start waits");
        await host.StopAsync();
    }

    [Fact]
    public async Task A_host_that_has_never_connected_can_stop()
    {
        using var node = new Node();
        using FunctionsHost host = await FunctionsHost.StartAsync(
            "in-process", node.ConnectionString(), ":storageProvider:retryTimeout=00:00:00", "restartSeconds=0");
        await host.PostAsync("/admin/host/restart");
        await host.Process.LineAsync("the old job host has stopped");
    }

    [Fact]
    public async Task A_stop_finishes_operations_that_leave_no_state_and_nothing_remains_of_their_entities()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        string gate = Path.Combine(node.Folder, "slow");
        await File.WriteAllTextAsync(gate, "");
        using FunctionsHost host = await FunctionsHost.StartAsync(
            "in-process", node.ConnectionString(), $"folder={node.Folder}", "restartSeconds=0");
        await host.PostAsync("entities/Counter/kept?op=add", 1);
        await host.PostAsync("entities/Counter/deleted?op=add", 1);
        await host.UntilAsync("entities/Counter/kept", it => it.Code == 200);
        await host.UntilAsync("entities/Counter/deleted", it => it.Code == 200);

        await host.PostAsync("entities/Counter/deleted?op=work-and-delete", "slow");
        await host.PostAsync("entities/Counter/stateless?op=work-and-delete", "slow");
        await Wait.UntilAsync(() => FunctionsHost.Runs(node.Folder).Count() == 2);
        await host.PostAsync("/admin/host/restart");
        await host.Process.LineAsync("The worker stops");
        File.Delete(gate);
        await host.Process.LineAsync("the old job host has stopped");

        // An entity with an open operation would be listed too.
        Assert.Equal(["kept"], await StoredEntitiesAsync(node));
    }

    [Theory]
    [InlineData("in-process")]
    [InlineData("node")]
    public async Task Nothing_remains_of_an_entity_that_deletes_its_state(string app)
    {
        using Node node = await Node.StartAsync("--ephemeral");
        using FunctionsHost host = await FunctionsHost.StartAsync(app, node.ConnectionString());
        await host.PostAsync("entities/Counter/cart?op=add", 1);
        await host.UntilAsync("entities/Counter/cart", it => it.Code == 200);
        Assert.Equal(["cart"], await StoredEntitiesAsync(node));

        await host.PostAsync("entities/Counter/cart?op=delete");
        await host.UntilAsync("entities/Counter/cart", it => it.Code == 404);
        Assert.Empty(await StoredEntitiesAsync(node));
    }

    [Theory]
    [InlineData("node")]
    [InlineData("python")]
    [InlineData("isolated")]
    public async Task Work_that_finds_no_language_worker_goes_to_the_next_host(string app)
    {
        using Node node = await Node.StartAsync("--ephemeral");
        using FunctionsHost old = await FunctionsHost.StartAsync(app, node.ConnectionString(), "restartSeconds=3600");
        await BeginOrdersAsync(node, old);

        await old.PostAsync("/admin/host/restart");
        await CheckWorkGoesToNextHostAsync(app, node, old);
    }

    [Fact]
    public async Task Work_of_an_app_that_cannot_load_goes_to_the_next_host()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        using (FunctionsHost healthy = await FunctionsHost.StartAsync("node", node.ConnectionString()))
        {
            await BeginOrdersAsync(node, healthy);
        }

        using FunctionsHost broken = await FunctionsHost.StartAsync("node", node.ConnectionString(), "loadError=the database is away");
        await CheckWorkGoesToNextHostAsync("node", node, broken);
        Assert.Contains(
            "Only a restart of the host or a deploy helps. Worker was unable to load entry point \"app.mjs\": the database is away",
            await broken.Process.LineAsync("cannot load the app"));
    }

    [Fact]
    public async Task An_error_of_the_app_that_quotes_the_host_still_fails()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        using FunctionsHost host = await FunctionsHost.StartAsync("node", node.ConnectionString());
        (string Scenario, string Message)[] cases =
        [
            ("refuses", "Did not find any initialized language workers"),
            ("refuses", "the shop has answered: Worker was unable to load entry point"),
            ("rejects", "Worker was unable to load entry point"),
        ];
        foreach ((string scenario, string message) in cases)
        {
            string id = $"order-{Guid.NewGuid()}";
            await host.BeginAsync(scenario, id, message);
            FunctionsHost.Answer end = await host.EndAsync(id);
            Assert.Equal("Failed", end.Status);
            Assert.Contains(message, $"{end.Output}");
        }
    }

    private static Task<string> LimitEchoAsync(Node node, string flag) => node.AskAsync("hub", "limit", "default", "--activity", "Echo", flag);

    /// <summary>Leaves one order that waits for an event, and one whose activity is paused.</summary>
    private static async Task BeginOrdersAsync(Node node, FunctionsHost host)
    {
        await host.BeginAsync("event", "replays");
        await host.WaitingAsync("replays");
        await LimitEchoAsync(node, "--pause");
        await host.BeginAsync("event", "calls");
        await host.UntilAsync("instances/calls", it => it.Status == "Running");
    }

    /// <summary>Gives a host that runs no function a later turn, a first turn, an activity and a batch.</summary>
    private static async Task CheckWorkGoesToNextHostAsync(string app, Node node, FunctionsHost old)
    {
        await old.PostAsync("instances/replays/raiseEvent/Go", "replays");
        await old.BeginAsync("event", "begins");
        await LimitEchoAsync(node, "--resume");
        await old.PostAsync("entities/Counter/cart?op=add", app == "python" ? "1" : 1);
        string[] ids = ["replays", "begins", "calls"];
        foreach (string id in ids)
        {
            await Wait.UntilAsync(async () =>
            {
                string report = await node.AskAsync("instance", "get", id);
                Assert.DoesNotMatch("(?i)status.*failed", report);
                return report.Contains("without a result", StringComparison.Ordinal);
            });
        }

        await Wait.UntilAsync(async () => await node.MetricAsync("durahub_work_items_returned_total", "kind=\"entity\"") > 0);
        using FunctionsHost next = await FunctionsHost.StartAsync(app, node.ConnectionString());
        await next.PostAsync("instances/begins/raiseEvent/Go", "begins");
        await next.PostAsync("instances/calls/raiseEvent/Go", "calls");
        FunctionsHost.Answer[] ends = await Task.WhenAll(ids.Select(next.EndAsync));
        Assert.Equal(ids, ends.Select(it => $"{it.Output}"));
        await next.UntilAsync("entities/Counter/cart", it => $"{it.Body}" == "1");
    }

    /// <summary>Returns the keys of all entities for which the server has a record, with or without a state.</summary>
    private static async Task<string[]> StoredEntitiesAsync(Node node)
    {
        using var service = new DurahubOrchestrationService(node.ConnectionString());
        EntityBackendQueries.EntityQueryResult page = await service.EntityBackendQueries.QueryEntitiesAsync(
            new() { IncludeTransient = true }, CancellationToken.None);
        return [.. page.Results.Select(it => it.EntityId.Key)];
    }
}
