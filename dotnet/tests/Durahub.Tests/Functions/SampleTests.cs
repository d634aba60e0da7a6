namespace Durahub.Tests.Functions;

/// <summary>The Dockerfiles and the manifest of the samples, under the rules of the Functions host.</summary>
public sealed class SampleTests
{
    [Theory]
    [InlineData("isolated")]
    [InlineData("node")]
    [InlineData("python")]
    public async Task An_image_starts_an_orchestration(string sample)
    {
        using Node node = await Node.StartAsync("--ephemeral");
        using FunctionsHost host = await FunctionsHost.StartAsync(sample, node.ConnectionString(), $"hostName={Samples.HostName(sample)}");
        await host.BeginAsync("event", "first");
        await host.WaitingAsync("first");
    }

    [Fact]
    public async Task Without_a_host_name_the_durable_client_and_a_start_fail()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        using FunctionsHost host = await FunctionsHost.StartAsync("isolated", node.ConnectionString(), "hostName=");
        Assert.Contains("Webhooks are not configured", $"{(await host.GetAsync("/client")).Body}", StringComparison.Ordinal);
        Assert.NotEqual(202, (await host.PostAsync("orchestrators/Scenario/first", host.Input("event", "first", 0))).Code);
    }

    /// <summary><see cref="FaultTests"/> has the hook with the right key.</summary>
    [Fact]
    public async Task The_hook_reports_a_refused_drain_and_the_stop_then_repeats_a_long_activity()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        Task<FunctionsHost> StartHostAsync() =>
            FunctionsHost.StartAsync("in-process", node.ConnectionString(), $"folder={node.Folder}", "masterKey=right");
        string activity = Path.Combine(node.Folder, "long");
        await File.WriteAllTextAsync(activity, "");
        using FunctionsHost stopping = await StartHostAsync();
        await stopping.BeginAsync("work", "long");
        await Wait.UntilAsync(() => FunctionsHost.Runs(node.Folder).Any());

        using Child hook = Samples.StartHook(stopping, node.Folder, "wrong");
        Assert.Equal(1, await hook.ExitCodeAsync());
        Assert.Contains("may run again: HTTP/1.1 401", hook.Log, StringComparison.Ordinal);
        await stopping.StopAsync();

        File.Delete(activity);
        using FunctionsHost heir = await StartHostAsync();
        Assert.Equal("Completed", (await heir.EndAsync("long")).Status);
        Assert.Equal(["long", "long"], FunctionsHost.Runs(node.Folder));
    }
}
