using DurableTask.Core;
using DurableTask.Core.Entities;
using DurableTask.Core.Exceptions;
using DurableTask.Core.History;
using Durahub.DurableTask;

namespace Durahub.Tests.Dtfx;

/// <summary>What only Durahub has: repairs, its limits, and its answers to bad input.</summary>
public sealed class DurahubTests(DurahubTests.Fixture shared) : IClassFixture<DurahubTests.Fixture>
{
    private string Endpoint => shared.Node.Endpoint;

    [Theory]
    [InlineData(ErrorPropagationMode.SerializeExceptions)]
    [InlineData(ErrorPropagationMode.UseFailureDetails)]
    public async Task A_rewind_repeats_only_the_failed_step_of_a_child(ErrorPropagationMode errors)
    {
        await using DtfxApp app = await DtfxApp.On(Endpoint).StartAsync(errors);
        int[] runs = [0, 0];
        app.Activity("Step", (int step) => ++runs[step] <= step ? throw new TimeoutException("late") : Task.FromResult(runs[step]));
        app.Orchestration("Child", async flow => $"{await flow.CallAsync<int>("Step", 0)} {await flow.CallAsync<int>("Step", 1)}");
        app.Orchestration("Order", flow => flow.Context.CreateSubOrchestrationInstance<string>("Child", "", 0));
        await app.BeginAsync("Order");
        Assert.Equal(OrchestrationStatus.Failed, (await app.EndAsync("Order")).OrchestrationStatus);

        await app.Durahub.RewindAsync("Order", "the bank is back");
        Assert.Equal("\"1 2\"", await app.OutputAsync("Order"));
        Assert.Contains(await app.Durahub.GetHistoryAsync("Order"), it => it is ExecutionRewoundEvent { Reason: "the bank is back" });
        await Assert.ThrowsAsync<InvalidOperationException>(() => app.Durahub.RewindAsync("Order"));
        await Assert.ThrowsAsync<ArgumentException>(() => app.Durahub.RewindAsync("nobody"));
        Assert.Equal("\"2 3\"", await app.OutputAsync(await app.Durahub.RestartAsync("Order", withNewInstanceId: true)));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_rewind_repeats_a_step_whose_retries_are_used_up(bool rewordsError)
    {
        await using DtfxApp app = await DtfxApp.On(Endpoint).StartAsync(ErrorPropagationMode.UseFailureDetails);
        int runs = 0;
        app.Activity("Pay", (int _) => ++runs <= 2 ? throw new TimeoutException("late") : Task.FromResult(runs));
        app.Orchestration("Order", async flow =>
        {
            try
            {
                return await flow.Context.ScheduleWithRetry<int>("Pay", "", new RetryOptions(TimeSpan.FromMilliseconds(10), 2), 0);
            }
            catch (Exception) when (rewordsError)
            {
                throw new InvalidDataException("The order could not be paid.");
            }
        });
        await app.BeginAsync("Order");
        Assert.Equal(OrchestrationStatus.Failed, (await app.EndAsync("Order")).OrchestrationStatus);

        await app.Durahub.RewindAsync("Order");
        Assert.Equal("3", await app.OutputAsync("Order"));
    }

    [Fact]
    public async Task A_wait_accepts_any_timeout_and_an_instance_that_starts_later()
    {
        await using DtfxApp app = await DtfxApp.On(Endpoint).StartAsync();
        app.Orchestration("Late", _ => Task.FromResult(1));
        Task<OrchestrationState?> WaitAsync(TimeSpan timeout) => app.Durahub.WaitForOrchestrationAsync("Late", null, timeout, default);
        Task<OrchestrationState?>[] waits = [WaitAsync(Timeout.InfiniteTimeSpan), WaitAsync(TimeSpan.MaxValue)];
        Assert.Null(await WaitAsync(TimeSpan.Zero));
        Assert.Null(await WaitAsync(TimeSpan.FromMilliseconds(50)));
        await Assert.ThrowsAnyAsync<OperationCanceledException>(() => app.Durahub.WaitForOrchestrationAsync("Late", null, Wait.Limit, new(true)));

        await app.BeginAsync("Late");
        Assert.All(await Task.WhenAll(waits).WaitAsync(Wait.Limit), state => Assert.Equal("1", state?.Output));
        Assert.Equal("1", (await WaitAsync(TimeSpan.Zero))?.Output);
    }

    [Theory]
    [InlineData(OrchestrationStateTimeRangeFilterType.OrchestrationCreatedTimeFilter)]
    [InlineData(OrchestrationStateTimeRangeFilterType.OrchestrationCompletedTimeFilter)]
    public async Task A_purge_by_time_keeps_later_instances(OrchestrationStateTimeRangeFilterType filter)
    {
        await using DtfxApp app = await DtfxApp.On(Endpoint).StartAsync();
        await app.RunAsync("Old", _ => Task.FromResult(0));
        DateTime threshold = DateTime.Now;
        await app.RunAsync("New", _ => Task.FromResult(0));
        await app.Client.PurgeOrchestrationInstanceHistoryAsync(DateTime.MinValue, filter);
        Assert.NotNull(await app.Client.GetOrchestrationStateAsync("Old"));
        await app.Client.PurgeOrchestrationInstanceHistoryAsync(threshold, filter);
        Assert.Null(await app.Client.GetOrchestrationStateAsync("Old"));
        Assert.NotNull(await app.Client.GetOrchestrationStateAsync("New"));

        var everything = new PurgeInstanceFilter(DateTime.MinValue, DateTime.MaxValue, []);
        Assert.Equal(1, (await app.Durahub.PurgeInstanceStateAsync(everything)).DeletedInstanceCount);
    }

    /// <summary>The first case is microsoft/durabletask-mssql#187.</summary>
    [Fact]
    public async Task An_id_or_a_payload_above_its_limit_gets_an_error_that_names_the_setting()
    {
        var logs = new Logs();
        await using DtfxApp app = await DtfxApp.On(Endpoint, options => options.LoggerFactory = logs).StartAsync();
        (string id, string payload) = (new('i', 256), new('p', 2 << 20));
        const string IdSetting = "limits.max_instance_id_length";
        const string PayloadSetting = "limits.max_payload_bytes";

        Assert.Contains(IdSetting, (await Assert.ThrowsAsync<ArgumentException>(() => app.BeginAsync("Any", id: id))).Message);
        Assert.Contains(PayloadSetting, (await Assert.ThrowsAsync<DurahubException>(() =>
            app.Client.RaiseEventAsync(new OrchestrationInstance { InstanceId = "any" }, "Go", payload))).Message);

        app.Activity("Large", (int _) => Task.FromResult(payload));
        app.Orchestration("Result", flow => flow.CallAsync<string>("Large", 0));
        app.Orchestration("Child", flow => flow.Context.CreateSubOrchestrationInstance<int>("Any", "", id, 0));
        app.Orchestration("Entity", flow => flow.CallEntityAsync(new EntityId("counter", id), "add", 1));
        foreach ((string name, string setting) in new[] { ("Result", PayloadSetting), ("Child", IdSetting), ("Entity", IdSetting) })
        {
            await app.BeginAsync(name);
            Assert.Contains(setting, (await app.EndAsync(name)).Output);
        }

        await app.RunAsync("Signal", flow => flow.CallEntityAsync(new EntityId("counter", "a"), "forward", $"@counter@{id}"));
        Assert.Equal(1, logs.Count(IdSetting));
    }

    /// <summary>The work items and the history pass between nodes, and are larger than limits.worker_message_bytes.</summary>
    [Fact]
    public async Task Higher_limits_allow_long_ids_and_large_payloads()
    {
        Node[] nodes = await Node.StartClusterAsync("--max-instance-id-length", "256", "--max-payload-bytes", "16MiB");
        using (nodes[0])
        using (nodes[1])
        using (nodes[2])
        {
            await using DtfxApp app = await DtfxApp.On(nodes[0].Endpoint, options => options.TaskHub = "default").StartAsync();
            string payload = new('p', 5 << 20);
            app.Orchestration("Large", async flow => (await flow.CallAsync<string>("Echo", payload)).Length);
            foreach (string id in "abc".Select(letter => new string(letter, 256)))
            {
                await app.BeginAsync("Large", id: id);
                Assert.Equal($"{payload.Length}", await app.OutputAsync(id));
            }
        }
    }

    /// <summary>These are the settings of the manual for an app that comes from Azure Storage.</summary>
    [Fact]
    public async Task A_client_reads_a_large_output()
    {
        using Node node = await Node.StartAsync("--max-payload-bytes", "16MiB", "--worker-message-bytes", "40MiB");
        await using DtfxApp app = await DtfxApp.On(node.Endpoint).StartAsync();
        string payload = new('p', 15 << 20);
        Assert.Equal(payload.Length + 2, (await app.RunAsync("Large", _ => Task.FromResult(payload))).Length);
    }

    [Fact]
    public async Task An_exception_above_the_limit_keeps_its_type()
    {
        await using DtfxApp app = await DtfxApp.On(Endpoint).StartAsync();
        app.Activity<int, int>("Verbose", _ => throw new InvalidDataException($"begin {new string('ü', 1 << 20)} end"));
        string output = await app.RunAsync("Catches", async flow =>
        {
            try
            {
                return $"{await flow.CallAsync<int>("Verbose", 0)}";
            }
            catch (TaskFailedException error) when (error.InnerException is InvalidDataException { Message: var text })
            {
                return text[..5] + text[^4..];
            }
        });
        Assert.Equal("\"begin end\"", output);
    }

    [Fact]
    public async Task A_batch_limit_loses_and_repeats_no_operation()
    {
        await using DtfxApp app = await DtfxApp.On(Endpoint, options => options.MaxEntityOperationBatchSize = 3).StartAsync();
        var counter = new EntityId("counter", "a");
        string output = await app.RunAsync("Many", async flow =>
        {
            Enumerable.Range(0, 20).ToList().ForEach(bit => flow.Signal(counter, "add", 1 << bit));
            return (await flow.CallEntityAsync(counter, "get")).Result;
        });
        Assert.Equal($"\"{(1 << 20) - 1}\"", output);
    }

    [Fact]
    public async Task A_message_that_cannot_be_converted_fails_only_its_orchestration()
    {
        await using DtfxApp app = await DtfxApp.On(Endpoint).StartAsync();
        app.Orchestration("Odd", flow =>
        {
            flow.Context.SendEvent(new OrchestrationInstance { InstanceId = "@counter@a" }, "op", null);
            return Task.FromResult(0);
        });
        await app.BeginAsync("Odd");
        Assert.Equal("DurahubUnconvertible", (await app.EndAsync("Odd")).FailureDetails.ErrorType);
    }

    [Fact]
    public async Task A_child_that_does_not_fit_its_history_has_another_error_type_than_its_parent()
    {
        string hub = "";
        await using DtfxApp app = await DtfxApp.On(Endpoint, options => hub = options.TaskHub!).StartAsync();
        await shared.Node.AskAsync("hub", "set", hub, "--on-nondeterminism", "fail");
        int turns = 0;
        app.Orchestration("Child", flow => ++turns == 1 ? flow.CallAsync<string>("Echo", "") : flow.CallAsync<string>("Other", ""));
        app.Orchestration("Parent", flow => flow.Context.CreateSubOrchestrationInstance<string>("Child", "", "Child", 0));
        await app.BeginAsync("Parent");
        Assert.StartsWith("Non-Deterministic workflow detected", (await app.EndAsync("Parent")).Output);

        // The hold of a task hub depends on this type.
        async Task<string> DescribeAsync(string id) => $"{await shared.Node.RestAsync($"hubs/{hub}/orchestrations/{id}")}";
        Assert.Contains("NonDeterministicOrchestrationException", await DescribeAsync("Child"));
        Assert.Contains("\"DurableTask.Core.Exceptions.SubOrchestrationFailedException\"", await DescribeAsync("Parent"));
    }

    public sealed class Fixture : IAsyncLifetime
    {
        public Node Node { get; private set; } = null!;

        public async Task InitializeAsync() => Node = await Node.StartAsync();

        public Task DisposeAsync()
        {
            Node.Dispose();
            return Task.CompletedTask;
        }
    }
}
