namespace Durahub.Tests.Functions;

/// <summary>Hosts that stop, die or lose their connection while they work.</summary>
public sealed class FaultTests
{
    /// <summary>Azure-Samples/Durable-Task-Scheduler#331 and #388</summary>
    [Theory]
    [InlineData("in-process")]
    [InlineData("isolated")]
    public async Task A_host_with_the_preStop_hook_finishes_its_activity_and_a_killed_one_leaves_no_lock(string app)
    {
        using Node node = await Node.StartAsync();
        Task<FunctionsHost> StartHostAsync() =>
            FunctionsHost.StartAsync(app, node.ConnectionString(), $"folder={node.Folder}", "masterKey=a%s+/key");
        int Runs(string key) => FunctionsHost.Runs(node.Folder).Count(it => it == key);
        (string activity, string batch) = (Path.Combine(node.Folder, "long"), Path.Combine(node.Folder, "locked"));
        await Task.WhenAll(File.WriteAllTextAsync(activity, ""), File.WriteAllTextAsync(batch, ""));

        using FunctionsHost stopping = await StartHostAsync();
        await stopping.BeginAsync("work", "long");
        await Wait.UntilAsync(() => Runs("long") == 1);
        using Child hook = Samples.StartHook(stopping, node.Folder, "a%s+/key");
        Task<int> drain = hook.ExitCodeAsync();
        await stopping.Process.LineAsync("The worker stops");
        await stopping.Process.LineAsync("the drain is InProgress");

        using FunctionsHost killed = await StartHostAsync();
        await killed.BeginAsync("locked-work", "locked");
        await Wait.UntilAsync(() => Runs("locked") == 1);
        killed.Process.Kill();
        File.Delete(batch);

        using FunctionsHost heir = await StartHostAsync();
        Assert.Equal("Completed", (await heir.EndAsync("locked")).Status);
        await heir.BeginAsync("locked-work", "next", "locked");
        Assert.Equal("Completed", (await heir.EndAsync("next")).Status);
        Assert.Equal(2, int.Parse($"{(await heir.GetAsync("entities/Counter/locked")).Body}", provider: null));

        Assert.False(drain.IsCompleted);
        File.Delete(activity);
        Assert.True(await drain == 0, hook.Log);
        await stopping.StopAsync();
        Assert.Equal(("long", 1), ((string?)(await heir.EndAsync("long")).Output, Runs("long")));
    }

    [Theory]
    [InlineData("in-process")]
    [InlineData("isolated")]
    public async Task Hosts_keep_their_activities_and_batches_through_a_restart_of_the_server(string app)
    {
        using Node node = await Node.StartAsync("--overdue-after", "1s");
        string gate = Path.Combine(node.Folder, "slow");
        await File.WriteAllTextAsync(gate, "");
        using FunctionsHost first = await FunctionsHost.StartAsync(app, node.ConnectionString(), $"folder={node.Folder}");
        using FunctionsHost second = await FunctionsHost.StartAsync(app, node.ConnectionString(), $"folder={node.Folder}");
        string[] ids = [.. Enumerable.Range(0, 9).Select(it => $"slow-{it}")];
        await Task.WhenAll(ids.Select(id => first.BeginAsync(id == ids[0] ? "locked-work" : "work", id, "slow")));
        int Runs() => FunctionsHost.Runs(node.Folder).Count(it => it == "slow");
        await Wait.UntilAsync(() => Runs() == ids.Length);
        Assert.Equal(2, Directory.GetFiles(node.Folder, "runs-*").Length);

        node.Kill();
        await node.RestartAsync();

        // After a quick run of the same name, a lease that is in doubt would end within a second.
        await first.BeginAsync("work", "quick");
        await first.EndAsync("quick");
        await Task.Delay(TimeSpan.FromSeconds(4));
        File.Delete(gate);
        Assert.All(await Task.WhenAll(ids.Select(first.EndAsync)), it => Assert.Equal("Completed", it.Status));
        Assert.Equal(ids.Length, Runs());
    }
}

/// <summary>This test needs both cores, so no other runs beside it.</summary>
[Collection(nameof(TransferTests))]
[CollectionDefinition(nameof(TransferTests), DisableParallelization = true)]
public sealed class TransferTests : IAsyncLifetime
{
    private const int Transfers = 500;
    private const int Accounts = 20;

    private Node[] nodes = [];

    private string Folder => nodes[0].Folder;

    public async Task InitializeAsync() => nodes = await Node.StartClusterAsync();

    public Task DisposeAsync()
    {
        Array.ForEach(nodes, node => node.Dispose());
        return Task.CompletedTask;
    }

    [Theory]
    [InlineData("in-process")]
    [InlineData("isolated")]
    public async Task Transfers_are_exact_through_a_cut_a_stop_and_the_loss_of_a_node(string app)
    {
        Wire[] wires = [.. nodes.Select(node => new Wire(node))];
        string connection = $"Endpoint={string.Join(',', wires.Select(it => it.Endpoint))};TaskHub=default";
        using FunctionsHost staying = await FunctionsHost.StartAsync(app, connection, $"folder={Folder}");
        using FunctionsHost stopping = await FunctionsHost.StartAsync(app, connection, $"folder={Folder}");

        // Each fault happens in the middle of its own part of the transfers.
        async Task RunAsync(int from, int to, Func<Task> fault)
        {
            var limit = new ParallelOptions { MaxDegreeOfParallelism = 16 };
            Task all = Parallel.ForAsync(from, to, limit, async (number, _) =>
            {
                FunctionsHost.Answer end = await staying.PostAsync(
                    $"orchestrators/Scenario/t{number}?timeout=80&pollingInterval=1", staying.Input("transfer", $"t{number}", number));
                Assert.True(end.Code == 200, $"t{number}: {end}");
            });
            await Wait.UntilAsync(() => all.IsFaulted || FunctionsHost.Runs(Folder).Count() >= from + 40);
            await fault();
            await all;
        }

        await RunAsync(0, 150, () => Task.Run(() => Array.ForEach(wires, wire => wire.Cut())));
        await RunAsync(150, 300, stopping.StopAsync);
        Assert.Equal(Enumerable.Range(0, 300).Select(it => $"t{it}").Order(), FunctionsHost.Runs(Folder).Order());
        Assert.Equal(2, Directory.GetFiles(Folder, "runs-*").Length);

        // The host loses the node that it talks to.
        await RunAsync(300, Transfers, () => Task.Run(nodes[Array.IndexOf(wires, wires.MaxBy(it => it.LastRequest))].Kill));
        Assert.Equal(Transfers, FunctionsHost.Runs(Folder).Distinct().Count());
        int[] expected = new int[Accounts];
        for (int number = 0; number < Transfers; number++)
        {
            expected[number % Accounts] -= number;
            expected[((number * 7) + 3) % Accounts] += number;
        }

        FunctionsHost.Answer[] balances = await Task.WhenAll(Enumerable.Range(0, Accounts).Select(it => staying.GetAsync($"entities/Counter/account-{it}")));
        Assert.Equal(expected, balances.Select(it => int.Parse($"{it.Body}", provider: null)));
        Array.ForEach(wires, wire => wire.Dispose());
    }
}
