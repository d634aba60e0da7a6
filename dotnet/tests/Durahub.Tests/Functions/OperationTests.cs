using System.Text;
using System.Text.Json.Nodes;
using Durahub.DurableTask;
using Durahub.DurableTask.AzureFunctions;
using Grpc.Core;
using Grpc.Net.Client;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Microsoft.Azure.WebJobs.Extensions.DurableTask.ContextImplementations;
using Microsoft.Azure.WebJobs.Extensions.DurableTask.Options;
using Microsoft.Extensions.Configuration;
using Microsoft.Extensions.DependencyInjection;

namespace Durahub.Tests.Functions;

/// <summary>Durahub's own features. The shared host has the classic mode, in which DTFx reports errors only as text.</summary>
public sealed class OperationTests(OperationTests.Fixture shared) : IClassFixture<OperationTests.Fixture>
{
    private Node Node => shared.Node;

    private FunctionsHost Host => shared.Host;

    [Theory]
    [InlineData("in-process")]
    [InlineData("isolated")]
    public async Task Replay_finds_a_bad_deploy_and_hold_survives_it(string app)
    {
        await Node.AskAsync("hub", "create", app);
        await Node.AskAsync("hub", "set", app, "--on-nondeterminism", "hold");
        using (FunctionsHost good = await FunctionsHost.StartAsync(app, Node.ConnectionString(app)))
        {
            await good.BeginAsync("event", "order");
            await good.BeginAsync("signals", "fits");
            await good.WaitingAsync("order");
            await good.EndAsync("fits");
            await good.StopAsync();
        }

        int port = Node.FreePort();
        using var replay = new Child(Setup.Durahub, ["replay", "status:running,completed", "--port", $"{port}", "--endpoint", Node.Endpoint, "--task-hub", app]);
        using (FunctionsHost.Launch(app, $"Endpoint=http://127.0.0.1:{port}", "changed=true", ":extendedSessionsEnabled=true", $":storageProvider:workItemFilteringEnabled={app == "isolated"}"))
        {
            Assert.True(await replay.ExitCodeAsync() == 1, replay.Log);
            Assert.Matches("order .*NonDeterministicOrchestrationException", replay.Log);
            Assert.DoesNotContain("fits ", replay.Log);
        }

        using (FunctionsHost bad = await FunctionsHost.StartAsync(app, Node.ConnectionString(app), "changed=true", $":extendedSessionsEnabled={app == "isolated"}"))
        {
            await bad.PostAsync("instances/order/raiseEvent/Go", "kept");
            await Wait.UntilAsync(async () => (await Node.AskAsync("instance", "list", "held:yes", "--task-hub", app)).Contains("order"));
            await bad.StopAsync();
        }

        using FunctionsHost rollback = await FunctionsHost.StartAsync(app, Node.ConnectionString(app));
        Assert.Equal("kept", (string?)(await rollback.EndAsync("order")).Output);
    }

    [Fact]
    public async Task A_reset_repeats_the_steps_of_an_isolated_app()
    {
        using FunctionsHost host = await FunctionsHost.StartAsync("isolated", Node.ConnectionString("resets"));
        await host.BeginAsync("flaky", "reset");
        await host.EndAsync("reset");
        await Node.AskAsync("instance", "reset", "reset", "--to", "Flaky", "--yes", "--task-hub", "resets");
        Assert.Equal("[1,2]", (await host.EndAsync("reset")).Output!.ToJsonString());
    }

    [Fact]
    public async Task A_reset_repeats_the_steps_from_the_chosen_one()
    {
        await Host.BeginAsync("flaky", "reset");
        await Host.EndAsync("reset");
        await Node.AskAsync("instance", "reset", "reset", "--to", "Flaky", "--yes");
        Assert.Equal("[1,2]", (await Host.EndAsync("reset")).Output!["$values"]!.ToJsonString());
    }

    [Fact]
    public async Task A_limit_holds_activities_back_and_KEDA_sees_the_running_ones()
    {
        await Node.AskAsync("hub", "rule", "default", "--activity", "Work", "--concurrent", "2");
        string gate = Path.Combine(Node.Folder, "limited");
        await File.WriteAllTextAsync(gate, "");
        string[] ids = ["limited-1", "limited-2", "limited-3"];
        await Task.WhenAll(ids.Select(id => Host.BeginAsync("work", id, "limited")));
        await Wait.UntilAsync(() => shared.Runs.Count() == 2);

        // Later work has passed the third activity.
        await Host.BeginAsync("timers", "unlimited");
        await Host.EndAsync("unlimited");
        Assert.Equal((2, 2), (shared.Runs.Count(), await ScalerValueAsync()));
        File.Delete(gate);
        await Task.WhenAll(ids.Select(Host.EndAsync));
        Assert.Equal(3, shared.Runs.Count());
    }

    [Fact]
    public async Task A_schedule_starts_a_function_and_its_children_are_no_runs()
    {
        await Node.AskAsync("schedule", "create", "nightly", "--every", "24h", "--start", "Scenario", "--input", """{"scenario": "traced", "key": "nightly"}""");
        await Node.AskAsync("time", "advance", "24h");
        FunctionsHost.Answer runs = await Host.UntilAsync("instances?instanceIdPrefix=nightly&runtimeStatus=Completed", it => it.Body!.AsArray().Count > 0);
        Assert.True((bool)runs.Body![0]!["output"]!);
        string tagged = await Node.AskAsync("instance", "list", "tag:durahub.schedule=nightly", "--output", "json");
        Assert.Single(JsonNode.Parse(tagged)!["instances"]!.AsArray());
    }

    /// <summary>The server's clock runs days ahead of the host's, which must not delay a signal once more.</summary>
    [Fact]
    public async Task Skipped_time_fires_timers_and_delayed_signals()
    {
        using Node node = await Node.StartAsync("--ephemeral", "--skip-time");
        using FunctionsHost host = await FunctionsHost.StartAsync("in-process", node.ConnectionString());
        await host.BeginAsync("signals", "skipped");
        Assert.Equal("Completed", (await host.EndAsync("skipped")).Status);

        // The last of the signals is due after five days.
        await host.UntilAsync("entities/Counter/skipped-other", it => $"{it.Body}" == "15");
    }

    [Fact]
    public async Task A_web_app_without_a_host_has_a_client()
    {
        IConfiguration settings = new ConfigurationBuilder().AddInMemoryCollection([new("Orders", Node.ConnectionString())]).Build();
        await using ServiceProvider services = new ServiceCollection().AddLogging().AddSingleton(settings).AddDurahubClientFactory().BuildServiceProvider();
        IDurableClient client = services.GetRequiredService<IDurableClientFactory>()
            .CreateClient(new DurableClientOptions { ConnectionName = "Orders", TaskHub = "default" });
        await client.StartNewAsync("Scenario", "from-the-web", new { scenario = "timers", key = "" });
        Assert.True((bool)(await Host.EndAsync("from-the-web")).Output!);
    }

    [Fact]
    public async Task Entities_work_with_small_batches_and_type_names_in_their_messages()
    {
        await Host.BeginAsync("continue", "batches");
        await Host.PostAsync("instances/batches/raiseEvent/Go", "early");
        await Host.BeginAsync("locks", "locks");
        Assert.Equal("4", $"{(await Host.EndAsync("batches")).Output!["$values"]![0]}");
        Assert.Equal("[-20,20]", (await Host.EndAsync("locks")).Output!["$values"]!.ToJsonString());
    }

    [Theory]
    [InlineData("", """{}""", false)]
    [InlineData("2", """{}""", true)]
    [InlineData("", """{"processOptions": {"processCount": 2}}""", true)]
    [InlineData("1", """{"processOptions": {"processCount": 2}}""", false)]
    public async Task An_isolated_app_keeps_its_orchestrator_unless_it_has_several_processes(string variable, string file, bool hasSeveral)
    {
        DirectoryInfo app = Directory.CreateDirectory(Path.Combine(Node.Folder, $"app{Guid.NewGuid():N}"));
        await File.WriteAllTextAsync(Path.Combine(app.FullName, "worker.config.json"), file);
        using FunctionsHost host = await FunctionsHost.StartAsync(
            "isolated", Node.ConnectionString(app.Name), ":extendedSessionsEnabled=true",
            $"workerProcesses={variable}", $"languageWorkers:dotnet-isolated:workerDirectory={app.FullName}");
        await host.BeginAsync("sequence", "order", number: 10);
        Assert.Equal("Completed", (await host.EndAsync("order")).Status);
        Assert.Equal(hasSeveral ? 11 : 1, (int?)(await host.GetAsync("/attempts")).Body!["order"]);
        Assert.Equal(hasSeveral, host.Process.Log.Contains("Set FUNCTIONS_WORKER_PROCESS_COUNT to 1"));
    }

    [Fact]
    public Task One_process_for_each_core_counts_as_several() => An_isolated_app_keeps_its_orchestrator_unless_it_has_several_processes(
        "", """{"processOptions": {"processCount": 1, "setProcessCountToNumberOfCpuCores": true}}""", Environment.ProcessorCount > 1);

    [Fact]
    public void Each_key_without_an_effect_gets_one_warning()
    {
        string[] warnings = [.. Host.Process.Log.Split('\n').Where(it => it.Contains("storageProvider."))];
        Assert.Equal(2, warnings.Length);
        Assert.Single(warnings, it => it.Contains("partitionCount has no effect"));
        Assert.Single(warnings, it => it.Contains("payloadStorageEnabled has no effect") && it.Contains("--max-payload-bytes"));
    }

    [Fact]
    public async Task An_app_with_only_clients_creates_its_own_task_hub_once()
    {
        using FunctionsHost host = await FunctionsHost.StartAsync("in-process", Node.ConnectionString("clients"), "functions=none");
        FunctionsHost.Answer[] first = await Task.WhenAll(Enumerable.Range(0, 5).Select(_ => host.GetAsync("instances")));
        Assert.All(first, it => Assert.Equal(200, it.Code));
        Assert.Contains("clients", await Node.AskAsync("hub", "list"));

        await Node.AskAsync("hub", "delete", "clients", "--yes");
        Assert.Contains("Task hub not found", $"{(await host.GetAsync("instances")).Body}");
        Assert.Contains("Task hub not found", $"{(await host.GetAsync("instances?taskHub=typo")).Body}");
    }

    [Theory]
    [InlineData(":storageProvider:connectionStringName=Typo", "the setting Typo is missing")]
    [InlineData(":storageProvider:connectionStringName=Endpoint=http://a;Token=secret", "must be the name of a setting")]
    [InlineData(":storageProvider:workItemFilteringEnabled=maybe", "must be true or false")]
    [InlineData(":storageProvider:drainTimeout=30", "drainTimeout must have the form")]
    public async Task A_wrong_setting_stops_the_host_with_a_remedy(string setting, string remedy)
    {
        using var host = FunctionsHost.Launch("in-process", Node.ConnectionString(), setting);
        Assert.NotEqual(0, await host.Process.ExitCodeAsync());
        Assert.Contains(remedy, host.Process.Log);
        Assert.DoesNotContain("secret", host.Process.Log);
    }

    /// <summary>Calls <c>GetMetrics</c> as KEDA does. The messages are so small that they are written by hand.</summary>
    private async Task<int> ScalerValueAsync()
    {
        static byte[] Field(int number, params byte[][] parts) =>
            [(byte)((number << 3) | 2), (byte)parts.Sum(it => it.Length), .. parts.SelectMany(it => it)];
        static byte[] Entry(string key, string value) => Field(3, Field(1, Encoding.UTF8.GetBytes(key)), Field(2, Encoding.UTF8.GetBytes(value)));
        byte[] request = Field(1, Entry("taskhubName", "default"), Entry("workItemType", "Activity"), Entry("maxConcurrentWorkItemsCount", "1"));

        Marshaller<byte[]> bytes = Marshallers.Create(it => it, it => it);
        var method = new Method<byte[], byte[]>(MethodType.Unary, "externalscaler.ExternalScaler", "GetMetrics", bytes, bytes);
        using GrpcChannel channel = DurahubChannel.Create(Node.ConnectionString());
        byte[] response = await channel.CreateCallInvoker().AsyncUnaryCall(method, null, default, request);

        // The value follows the name of the metric.
        return response[4 + response[3] + 1];
    }

    public sealed class Fixture : IAsyncLifetime
    {
        public Node Node { get; private set; } = null!;

        public FunctionsHost Host { get; private set; } = null!;

        public IEnumerable<string> Runs => FunctionsHost.Runs(Node.Folder);

        public async Task InitializeAsync()
        {
            Node = await Node.StartAsync("--ephemeral");

            // Without a hubName, the connection string names the task hub.
            Host = await FunctionsHost.StartAsync(
                "in-process", Node.ConnectionString(), $"folder={Node.Folder}", "typeNames=true",
                ":extendedSessionsEnabled=true", ":maxEntityOperationBatchSize=2",
                ":storageProvider:partitionCount=4", ":storageProvider:payloadStorageEnabled=true", ":storageProvider:DrainTimeout=00:05:00");
        }

        public Task DisposeAsync()
        {
            Host.Dispose();
            Node.Dispose();
            return Task.CompletedTask;
        }
    }
}
