using System.Collections.Concurrent;
using DurableTask.Core;
using DurableTask.Core.Exceptions;
using Durahub.DurableTask;
using Durahub.DurableTask.Work;

namespace Durahub.Tests.Dtfx;

/// <summary>Broken connections, restarts and stops. Without the worker's care, each would repeat an activity or stall.</summary>
public sealed class IncidentTests : IAsyncLifetime
{
    private readonly ConcurrentQueue<int> runs = new();
    private readonly TaskCompletionSource<int> release = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private Node node = null!;

    public async Task InitializeAsync() => node = await Node.StartAsync();

    public Task DisposeAsync()
    {
        release.TrySetResult(0);
        node.Dispose();
        return Task.CompletedTask;
    }

    [Fact]
    public async Task After_a_cut_a_lost_activity_runs_at_once_and_a_running_one_stays()
    {
        using var wire = new Wire(node);
        await using DtfxApp app = await StartAsync(wire.Endpoint);
        await node.AskAsync("hub", "limit", "default", "--activity", "Echo", "--pause");
        app.Orchestration("Lost", _ => Task.FromResult(2));
        await app.BeginAsync("Lost");
        await BlockAsync(app);
        await app.UntilAsync("Lost", state => state.OrchestrationStatus == OrchestrationStatus.Running);

        // The server sends the activity of "Lost", and the worker never gets it.
        wire.DropResponses();
        await node.AskAsync("hub", "limit", "default", "--activity", "Echo", "--resume");
        await Wait.UntilAsync(() => wire.DroppedBytes > 100);
        wire.Cut();
        Assert.Equal("2", await app.OutputAsync("Lost"));
        await FinishAsync(app);
    }

    [Fact]
    public async Task A_running_activity_survives_a_restart_of_the_server()
    {
        await using DtfxApp app = await StartAsync(node.Endpoint);
        await BlockAsync(app);
        node.Kill();
        await node.RestartAsync();
        await app.RunAsync("Later", _ => Task.FromResult(0));
        await FinishAsync(app);
    }

    /// <summary>A leader that gets the old list after the abandon would leave the activity with this worker for ever.</summary>
    [Fact]
    public async Task A_worker_renews_its_list_after_it_has_abandoned_a_listed_activity()
    {
        var logs = new Logs();
        await using DtfxApp app = await StartAsync(node.Endpoint, options => options.LoggerFactory = logs);
        app.Worker.AddActivityDispatcherMiddleware(async (_, next) =>
        {
            await next();
            if (runs.Count == 1)
            {
                throw new SessionAbortedException();
            }
        });
        await BlockAsync(app);
        node.Kill();
        await node.RestartAsync();
        await Wait.UntilAsync(() => logs.Count("Connected to") == 2);
        release.SetResult(7);
        Assert.Equal(("7", 2), (await app.OutputAsync("Blocked"), runs.Count));
        await Wait.UntilAsync(() => logs.Count("renews its list") == 1 && logs.Count("Connected to") == 3);
    }

    [Fact]
    public async Task A_start_without_a_server_says_once_why_it_waits_and_then_fails()
    {
        var logs = new Logs();
        DurahubOptions options = DurahubOptions.FromConnectionString(node.ConnectionString());
        options.RetryTimeout = TimeSpan.FromSeconds(5);
        using var service = new DurahubOrchestrationService(options, logs);
        node.Kill();
        await Assert.ThrowsAsync<DurahubException>(service.CreateIfNotExistsAsync);
        Assert.Matches("The start waits up to 00:00:05 .* Check that the server runs", Assert.Single(logs.Lines));
    }

    [Fact]
    public async Task A_result_is_repeated_until_the_server_is_back()
    {
        var logs = new Logs();
        await using DtfxApp app = await StartAsync(node.Endpoint, options => options.LoggerFactory = logs);
        await BlockAsync(app);
        Task<string> output = app.OutputAsync("Blocked");
        node.Kill();
        release.SetResult(7);
        await Wait.UntilAsync(() => logs.Count("so the worker repeats it") == 1);
        await node.RestartAsync();
        Assert.Equal(("7", 1), (await output, runs.Count));
        Assert.Single(logs.Lines, line => line.StartsWith("Error", StringComparison.Ordinal) && line.Contains("Check that the server runs"));
    }

    [Fact]
    public async Task A_result_a_start_and_a_wait_outlast_the_404_of_a_proxy()
    {
        await using DtfxApp app = await StartAsync(node.Endpoint);
        app.Orchestration("Later", _ => Task.FromResult(2));
        await BlockAsync(app);
        node.Kill();
        Task<string> output;
        Task start;
        await using (ProxyWithoutRoutes proxy = await ProxyWithoutRoutes.StartAsync(node))
        {
            release.SetResult(7);
            (output, start) = (app.OutputAsync("Blocked"), app.BeginAsync("Later"));
            await proxy.UntilRefusedAsync("CompleteActivityTask");
            await proxy.UntilRefusedAsync("StartInstance");
            await proxy.UntilRefusedAsync("WaitForInstanceCompletion");
        }

        await node.RestartAsync();
        await start;
        Assert.Equal(("7", "2", 1), (await output, await app.OutputAsync("Later"), runs.Count));
    }

    [Fact]
    public async Task A_start_and_an_event_whose_answers_are_lost_count_once()
    {
        using var wire = new Wire(node);
        await using DtfxApp worker = await StartAsync(node.Endpoint);
        await using DtfxApp client = DtfxApp.On(wire.Endpoint, options => options.TaskHub = "default");
        await client.Client.GetOrchestrationStateAsync("connects");
        release.SetResult(7);

        wire.DropResponses();
        Task<OrchestrationInstance> start = client.BeginAsync("Blocked");
        await worker.OutputAsync("Blocked");
        wire.Cut();
        await start;
        Assert.Equal(("7", 1), (await worker.OutputAsync("Blocked"), runs.Count));

        worker.Orchestration("Waits", flow => flow.EventAsync("Never"));
        OrchestrationInstance waits = await client.BeginAsync("Waits");
        wire.DropResponses();
        Task raise = client.Client.RaiseEventAsync(waits, "Go", 1);
        await Wait.UntilAsync(async () => await CountEventsAsync(waits) == 1);
        wire.Cut();
        await raise;
        Assert.Equal(1, await CountEventsAsync(waits));
    }

    [Fact]
    public async Task After_a_refused_key_an_event_goes_without_one()
    {
        node.Kill();
        await node.RunAsync("--max-idempotency-keys", "1");
        await using DtfxApp client = DtfxApp.On(node.Endpoint, options => options.TaskHub = "default");
        OrchestrationInstance waits = await client.BeginAsync("Waits");
        await client.Client.RaiseEventAsync(waits, "Go", 1);
        await client.Client.RaiseEventAsync(waits, "Go", 2);
        Assert.Equal(2, await CountEventsAsync(waits));
    }

    [Fact]
    public async Task A_forced_stop_waits_for_its_activity_even_across_a_cut_and_takes_no_more_work()
    {
        var logs = new Logs();
        using var wire = new Wire(node);
        await using DtfxApp stopping = await StartAsync(wire.Endpoint, options => options.LoggerFactory = logs);
        await BlockAsync(stopping);
        await using DtfxApp other = await StartAsync(node.Endpoint);
        Task stop = stopping.Worker.StopAsync(isForced: true);
        await Wait.UntilAsync(() => logs.Count("Connected to") == 2);
        wire.Cut();

        // The server frees the items of a lost worker after three seconds.
        await other.RunAsync("Later", flow => flow.Context.CreateTimer(flow.Context.CurrentUtcDateTime.AddSeconds(6), 0));
        Assert.False(stop.IsCompleted);
        await FinishAsync(other);
        await stop.WaitAsync(Wait.Limit);
    }

    [Fact]
    public async Task After_the_drain_timeout_another_worker_gets_the_activity()
    {
        await using DtfxApp stopping = await StartAsync(node.Endpoint, options => options.DrainTimeout = TimeSpan.Zero);
        await BlockAsync(stopping);
        await stopping.Worker.StopAsync(isForced: true);

        // The client keeps the connection open, so the server cannot tell that the worker has left.
        await using DtfxApp other = await StartAsync(node.Endpoint);
        await Wait.UntilAsync(() => runs.Count == 2);
        release.SetResult(7);
        Assert.Equal("7", await stopping.OutputAsync("Blocked"));
    }

    [Fact]
    public async Task A_stop_hands_back_an_activity_that_DTFx_has_dropped()
    {
        using var service = new DurahubOrchestrationService(node.ConnectionString());
        IOrchestrationService dropping = service;
        await node.AskAsync("hub", "limit", "default", "--activity", "Blocks", "--pause");
        await using DtfxApp first = await StartAsync(node.Endpoint);
        await first.BeginAsync("Blocked");
        await first.UntilAsync("Blocked", state => state.OrchestrationStatus == OrchestrationStatus.Running);
        await first.Worker.StopAsync(isForced: true);
        await dropping.StartAsync();
        await node.AskAsync("hub", "limit", "default", "--activity", "Blocks", "--resume");
        Assert.NotNull(await dropping.LockNextTaskActivityWorkItem(Wait.Limit, CancellationToken.None));

        await dropping.StopAsync().WaitAsync(Wait.Limit);
        await using DtfxApp other = await StartAsync(node.Endpoint);
        await FinishAsync(other);
    }

    [Fact]
    public async Task Dispose_ends_a_drain()
    {
        var logs = new Logs();
        await using DtfxApp app = await StartAsync(node.Endpoint, options => options.LoggerFactory = logs);
        await BlockAsync(app);
        Task stop = app.Worker.StopAsync(isForced: true);
        await Wait.UntilAsync(() => logs.Count("The worker stops") == 1);
        ((IDisposable)app.Worker.orchestrationService).Dispose();
        await stop.WaitAsync(Wait.Limit);
    }

    [Fact]
    public async Task A_waiting_turn_is_replaced_when_the_server_sends_it_again()
    {
        var forgotten = new List<Lease>();
        var queue = new LeaseQueue(forgotten.Add);
        Lease[] turns = [.. "aba".Select(id => new Lease(null!, new() { OrchestratorRequest = new() { InstanceId = $"{id}" } }))];
        Assert.All(turns, turn => Assert.True(queue.TryAdd(turn)));
        Assert.Same(turns[2], await queue.TakeAsync(Wait.Limit, CancellationToken.None));
        Assert.Equal([turns[1]], queue.Close());
        Assert.Equal([turns[0]], forgotten);
    }

    [Fact]
    public async Task A_throttled_call_waits_for_its_turn()
    {
        node.Kill();
        await node.RunAsync("--hub-calls-per-second", "2");
        await using DtfxApp app = DtfxApp.On(node.Endpoint, options => options.TaskHub = "default");
        await Task.WhenAll(Enumerable.Range(0, 8).Select(it => app.BeginAsync($"Call{it}")));
        Assert.NotNull(await app.Client.GetOrchestrationStateAsync("Call7"));
    }

    [Fact]
    public async Task A_list_of_statuses_without_Suspended_protects_an_instance()
    {
        OrchestrationStatus[] statuses =
        [
            OrchestrationStatus.Pending, OrchestrationStatus.Running, OrchestrationStatus.Completed,
            OrchestrationStatus.Failed, OrchestrationStatus.Terminated,
        ];
        await using DtfxApp app = DtfxApp.On(node.Endpoint, options => options.TaskHub = "default");
        Task StartOnceAsync() => app.Client.CreateOrchestrationInstanceAsync("Any", "", "once", null, null, statuses);
        await StartOnceAsync();
        await Assert.ThrowsAsync<OrchestrationAlreadyExistsException>(StartOnceAsync);
    }

    private async Task<int> CountEventsAsync(OrchestrationInstance instance) =>
        (await node.RestAsync($"hubs/default/orchestrations/{instance.InstanceId}/steps"))["items"]!.AsArray()
            .Count(step => (string?)step!["kind"] == "eventReceived");

    private async Task<DtfxApp> StartAsync(string endpoint, Action<DurahubOptions>? change = null)
    {
        var app = DtfxApp.On(endpoint, options =>
        {
            options.TaskHub = "default";
            change?.Invoke(options);
        });
        app.Activity("Blocks", (int number) =>
        {
            runs.Enqueue(number);
            return release.Task;
        });
        app.Exactly("Blocked", async flow => await flow.CallAsync<int>("Blocks", 1));
        return await app.StartAsync();
    }

    private async Task BlockAsync(DtfxApp app)
    {
        await app.BeginAsync("Blocked");
        await Wait.UntilAsync(() => !runs.IsEmpty);
    }

    private async Task FinishAsync(DtfxApp app)
    {
        release.SetResult(7);
        Assert.Equal(("7", 1), (await app.OutputAsync("Blocked"), runs.Count));
    }
}
