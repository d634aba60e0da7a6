using DurableTask.Core;
using DurableTask.Core.Entities;
using Durahub.DurableTask;

namespace Durahub.Tests.Dtfx;

/// <summary>The answer to a call is lost. Before the provider repeats the call, another client changes the instance.</summary>
public sealed class RepeatedCallTests : IAsyncLifetime
{
    private static readonly OrchestrationInstance Order = new() { InstanceId = "order" };

    private Node node = null!;
    private DtfxApp other = null!;

    public async Task InitializeAsync()
    {
        node = await Node.StartAsync("--ephemeral");
        other = await DtfxApp.On(node.Endpoint, options => options.TaskHub = "default").StartAsync();
        other.Orchestration("Waits", flow => flow.EventAsync("Go"));
        other.Orchestration("Returns", flow => Task.FromResult(flow.Input));
    }

    public async Task DisposeAsync()
    {
        await other.DisposeAsync();
        node.Dispose();
    }

    [Fact]
    public async Task A_termination_does_not_reach_the_next_run()
    {
        await other.BeginAsync("Waits", id: "order");
        await LoseAnswerAsync(app => app.Client.TerminateInstanceAsync(Order), async () =>
        {
            await other.EndAsync("order");
            await other.BeginAsync("Waits", id: "order");
        });
        await other.Client.RaiseEventAsync(Order, "Go", 2);
        Assert.Equal("\"2\"", await other.OutputAsync("order"));
    }

    [Fact]
    public async Task A_suspension_and_a_resumption_do_not_undo_each_other()
    {
        async Task<bool> IsSuspendedAsync() => (await other.Client.GetOrchestrationStateAsync("order"))!.OrchestrationStatus == OrchestrationStatus.Suspended;
        await other.BeginAsync("Waits", id: "order");
        await LoseAnswerAsync(app => app.Client.SuspendInstanceAsync(Order), async () =>
        {
            await Wait.UntilAsync(IsSuspendedAsync);
            await other.Client.ResumeInstanceAsync(Order);
        });
        Assert.False(await IsSuspendedAsync());

        await other.Client.SuspendInstanceAsync(Order);
        await LoseAnswerAsync(app => app.Client.ResumeInstanceAsync(Order), async () =>
        {
            await Wait.UntilAsync(async () => !await IsSuspendedAsync());
            await other.Client.SuspendInstanceAsync(Order);
        });
        Assert.True(await IsSuspendedAsync());
    }

    [Fact]
    public async Task A_start_does_not_replace_the_next_run()
    {
        await LoseAnswerAsync(app => app.BeginAsync("Returns", 1, "order"), async () =>
        {
            await other.EndAsync("order");
            await RunAsync(2);
        });
        Assert.Equal("2", await other.OutputAsync("order"));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_purge_does_not_delete_the_next_run(bool hasFilter)
    {
        async Task ByIdAsync(DtfxApp app) => Assert.Equal(1, (await app.Durahub.PurgeInstanceStateAsync("order")).DeletedInstanceCount);
        Task ByFilterAsync(DtfxApp app) => app.Durahub.PurgeInstanceStateAsync(new PurgeInstanceFilter(DateTime.MinValue, null, null));
        await RunAsync(1);
        await LoseAnswerAsync(hasFilter ? ByFilterAsync : ByIdAsync, async () =>
        {
            await Wait.UntilAsync(async () => await other.Client.GetOrchestrationStateAsync("order") is null);
            await RunAsync(2);
        });
        Assert.Equal("2", (await other.Client.GetOrchestrationStateAsync("order"))?.Output);
    }

    [Fact]
    public async Task A_purge_does_not_delete_the_next_state_of_an_entity()
    {
        var counter = new EntityId("counter", "a");
        async Task<string?> StateAsync() => (await other.Durahub.EntityBackendQueries.GetEntityAsync(counter, true))?.SerializedState;
        await other.RunAsync("First", flow => flow.CallEntityAsync(counter, "add", 1));
        await LoseAnswerAsync(app => app.Durahub.PurgeInstanceStateAsync(counter.ToString()), async () =>
        {
            await Wait.UntilAsync(async () => await StateAsync() is null);
            await other.RunAsync("Second", flow => flow.CallEntityAsync(counter, "add", 2));
        });
        Assert.Equal("2", await StateAsync());
    }

    [Theory]
    [InlineData("start")]
    [InlineData("restart")]
    public async Task A_change_that_cannot_be_repeated_reports_an_unknown_outcome(string change)
    {
        async Task<string?> ExecutionAsync() => (await other.Client.GetOrchestrationStateAsync("order"))?.OrchestrationInstance.ExecutionId;
        await RunAsync(1);
        string? first = await ExecutionAsync();
        DurahubException error = await Assert.ThrowsAsync<DurahubException>(() => LoseAnswerAsync(
            app => change == "start" ? app.BeginAsync("Returns", 2, "order") : app.Durahub.RestartAsync("order"),
            () => Wait.UntilAsync(async () => await ExecutionAsync() != first),
            retryTimeout: change == "start" ? TimeSpan.Zero : null));
        Assert.Equal("OUTCOME_UNKNOWN", DurahubException.ReasonOf(error));
    }

    private async Task RunAsync(int input)
    {
        await other.BeginAsync("Returns", input, "order");
        await other.OutputAsync("order");
    }

    private async Task LoseAnswerAsync(Func<DtfxApp, Task> call, Func<Task> meanwhile, TimeSpan? retryTimeout = null)
    {
        using var wire = new Wire(node);
        await using DtfxApp client = DtfxApp.On(wire.Endpoint, options =>
        {
            options.TaskHub = "default";
            options.RetryTimeout = retryTimeout ?? options.RetryTimeout;
        });
        await client.Client.GetOrchestrationStateAsync("connects");
        wire.DropResponses();
        Task repeated = call(client);
        await meanwhile();
        Assert.False(repeated.IsCompleted);
        wire.Cut();
        await repeated;
    }
}
