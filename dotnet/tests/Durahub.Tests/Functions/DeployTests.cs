namespace Durahub.Tests.Functions;

/// <summary>Hosts that replace each other.</summary>
public sealed class DeployTests
{
    [Theory]
    [InlineData("in-process")]
    [InlineData("isolated")]
    public async Task With_filters_a_new_activity_waits_for_a_host_that_has_it(string app)
    {
        using Node node = await Node.StartAsync();
        Task<FunctionsHost> StartHostAsync(string functions) => FunctionsHost.StartAsync(
            app, node.ConnectionString(), $"functions={functions}", ":storageProvider:workItemFilteringEnabled=true");
        string[] ids = [.. Enumerable.Range(0, 40).Select(it => $"order-{it}")];
        using FunctionsHost old = await StartHostAsync("older");
        using (FunctionsHost newer = await StartHostAsync("newer"))
        {
            await Task.WhenAll(ids[..20].Select(id => newer.BeginAsync("newer", id)));
            await Task.WhenAll(ids[..20].Select(newer.EndAsync));
            await newer.StopAsync();
        }

        await Task.WhenAll(ids[20..].Select(id => old.BeginAsync("newer", id)));
        node.Kill();
        await node.RestartAsync();

        // This later orchestration passes those that wait.
        await old.BeginAsync("http", "http", old.Address + "/hello");
        Assert.Equal("Completed", (await old.EndAsync("http")).Status);
        Assert.Equal("Running", (await old.GetAsync($"instances/{ids[20]}")).Status);

        using FunctionsHost restarted = await StartHostAsync("newer");
        FunctionsHost.Answer[] ends = await Task.WhenAll(ids.Select(old.EndAsync));
        Assert.Equal(ids.Select(id => $"insured {id}"), ends.Select(it => $"{it.Output}"));
    }

    [Theory]
    [InlineData("in-process")]
    [InlineData("isolated")]
    public async Task Without_filters_the_old_host_leaves_a_new_activity_to_the_new_one(string app)
    {
        using Node node = await Node.StartAsync();
        Task<FunctionsHost> StartHostAsync(string functions, string version) => FunctionsHost.StartAsync(
            app, node.ConnectionString(), $"functions={functions}", $":defaultVersion={version}",
            ":versionMatchStrategy=CurrentOrOlder", ":versionFailureStrategy=Reject", ":maxConcurrentActivityFunctions=1");
        Task LimitAsync(string flag) => node.AskAsync("hub", "limit", "default", "--activity", "Insure", flag);
        string[] ids = [.. Enumerable.Range(0, 40).Select(it => $"order-{it}")];
        using FunctionsHost old = await StartHostAsync("older", "1.0");
        using (FunctionsHost newer = await StartHostAsync("newer", "2.0"))
        {
            await Task.WhenAll(ids[..20].Select(id => newer.BeginAsync("newer", id)));
            await Task.WhenAll(ids[..20].Select(newer.EndAsync));

            // The pause keeps these activities until only the old host runs.
            await LimitAsync("--pause");
            await Task.WhenAll(ids[20..].Select(id => newer.BeginAsync("newer", id)));
            await Task.WhenAll(ids[20..].Select(id => newer.UntilAsync($"instances/{id}", it => it.Status == "Running")));

            // A name that no host knows still fails. After that, the node no longer waits for further hosts.
            await node.AskAsync("instance", "start", "Misspelled", "--id", "misspelled");
            Assert.Equal("Failed", (await old.EndAsync("misspelled")).Status);
        }

        await LimitAsync("--resume");
        await old.BeginAsync("http", "http", old.Address + "/hello");
        Assert.Equal("Completed", (await old.EndAsync("http")).Status);

        node.Kill();
        await node.RestartAsync();
        using FunctionsHost restarted = await StartHostAsync("newer", "2.0");
        FunctionsHost.Answer[] ends = await Task.WhenAll(ids.Select(old.EndAsync));
        Assert.Equal(ids.Select(id => $"insured {id}"), ends.Select(it => $"{it.Output}"));
    }

    [Fact]
    public async Task A_restart_inside_the_process_frees_only_the_work_of_a_language_worker()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        int Runs(string key) => FunctionsHost.Runs(node.Folder).Count(it => it == key);
        async Task<FunctionsHost> BusyHostAsync(string app, string key)
        {
            await File.WriteAllTextAsync(Path.Combine(node.Folder, key), "");
            FunctionsHost host = await FunctionsHost.StartAsync(app, node.ConnectionString(app), $"folder={node.Folder}");
            await host.BeginAsync("work", key);
            await Wait.UntilAsync(() => Runs(key) == 1);
            return host;
        }

        using FunctionsHost inProcess = await BusyHostAsync("in-process", "goes-on");
        await inProcess.PostAsync("/admin/host/restart");
        await inProcess.Process.LineAsync("The worker stops");
        using FunctionsHost draining = await BusyHostAsync("isolated", "drains");
        await draining.PostAsync("/admin/host/drain");
        await draining.Process.LineAsync("The worker stops");
        using FunctionsHost restarting = await BusyHostAsync("isolated", "lost");
        await restarting.PostAsync("/admin/host/restart");

        using FunctionsHost heir = await FunctionsHost.StartAsync("isolated", node.ConnectionString("isolated"), $"folder={node.Folder}");
        await Wait.UntilAsync(() => Runs("lost") == 2);
        Assert.Contains("have not ended", restarting.Process.Log);

        // These two hosts have waited for longer.
        Assert.DoesNotContain("have not ended", inProcess.Process.Log + draining.Process.Log);
        Assert.Equal(1, Runs("drains"));

        // A resume after a drain is a restart too.
        await draining.PostAsync("/admin/host/restart");
        await Wait.UntilAsync(() => Runs("drains") == 2);
    }
}
