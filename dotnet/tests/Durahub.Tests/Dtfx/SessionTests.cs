using System.Collections.Concurrent;
using DurableTask.Core;
using DurableTask.Core.Exceptions;
using Durahub.DurableTask;

namespace Durahub.Tests.Dtfx;

/// <summary>Extended sessions. An orchestrator begins once for each replay, so the tests count its beginnings.</summary>
public sealed class SessionTests : IDisposable
{
    private readonly ConcurrentQueue<string> beginnings = new();
    private readonly Node node = new();

    public void Dispose() => node.Dispose();

    [Fact]
    public async Task A_sequence_needs_no_replay_until_its_history_changes_elsewhere()
    {
        await using DtfxApp app = await StartAsync();
        await RunUntilEventAsync(app, "order", steps: 20);
        Assert.Equal(1, Beginnings("order"));
        Assert.Contains("an external event", await node.AskAsync("instance", "get", "order"));

        await node.AskAsync("instance", "suspend", "order");
        await node.AskAsync("instance", "resume", "order");
        Assert.Equal("20", await FinishAsync(app, "order"));
        Assert.Equal(2, Beginnings("order"));
    }

    [Fact]
    public async Task After_a_reset_or_a_new_start_the_old_state_is_not_used()
    {
        await using DtfxApp app = await StartAsync();
        await RunUntilEventAsync(app, "reset", steps: 3);

        // The repeated last step does not count, while the old orchestrator has counted all three.
        app.Activity("Echo", (string? _) => Task.FromResult("another answer"));
        await node.AskAsync("instance", "reset", "reset", "--to", "Echo", "--yes");
        Assert.Equal("2", await FinishAsync(app, "reset"));

        app.Activity("Echo", (string? text) => Task.FromResult(text));
        await RunUntilEventAsync(app, "replaced", steps: 3);
        await node.AskAsync("instance", "start", "Sequence", "--id", "replaced", "--input", "5", "--replace", "running");
        Assert.Equal("5", await FinishAsync(app, "replaced"));
    }

    /// <summary>DTFx forgets a call of ContinueAsNew at the next turn of a session.</summary>
    [Fact]
    public async Task Continue_as_new_survives_a_later_turn_and_skipped_time()
    {
        await using DtfxApp app = await StartAsync(flags: "--skip-time");
        app.Exactly("Daily", async flow =>
        {
            await flow.CallAsync<string>("Echo");
            if (flow.Input < 3)
            {
                flow.Context.ContinueAsNew(flow.Input + 1);
            }

            return await flow.Context.CreateTimer(flow.Context.CurrentUtcDateTime.AddMinutes(1), flow.Input);
        });
        await app.BeginAsync("Daily");
        Assert.Equal("3", await app.OutputAsync("Daily"));
    }

    [Fact]
    public async Task With_one_place_others_still_run_and_only_a_long_history_takes_the_session()
    {
        await using DtfxApp app = await StartAsync(it => it.MaxConcurrentOrchestrations = 1);
        await RunUntilEventAsync(app, "first", steps: 2);
        await RunUntilEventAsync(app, "short", steps: 5);
        await RunUntilEventAsync(app, "long", steps: 60);

        // Each turn adds three events, so the 35th is the first with more than a hundred.
        Assert.Equal((1, 6, 35), (Beginnings("first"), Beginnings("short"), Beginnings("long")));

        // The server still believes in this session, so the worker must load the history.
        Assert.Equal("2", await FinishAsync(app, "first"));
        Assert.Equal(0, await node.MetricAsync("durahub_work_items_returned_total"));
    }

    /// <summary>The extension throws this exception if the isolated worker has lost its state.</summary>
    [Fact]
    public async Task An_aborted_session_runs_its_turn_again_without_an_abandon()
    {
        await using DtfxApp app = await StartAsync();
        app.Worker.AddOrchestrationDispatcherMiddleware((context, next) =>
            context.GetProperty<WorkItemMetadata>().IncludeState ? next() : throw new SessionAbortedException());
        await RunUntilEventAsync(app, "order", steps: 5);
        Assert.Equal(3, await node.MetricAsync("durahub_session_turns_total"));
        Assert.Equal(0, await node.MetricAsync("durahub_work_items_returned_total"));
    }

    [Fact]
    public async Task The_copy_of_a_slow_turn_runs_beside_its_session()
    {
        await using DtfxApp app = await StartAsync(flags: ["--orchestrator-lease", "2s"]);
        var release = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        app.Worker.AddOrchestrationDispatcherMiddleware(async (context, next) =>
        {
            await (context.GetProperty<WorkItemMetadata>().IncludeState ? Task.CompletedTask : release.Task);
            await next();
        });
        await RunUntilEventAsync(app, "order", steps: 3);

        // The session now finishes its second turn, and waits with a state that is two turns old.
        release.SetResult();
        await Wait.UntilAsync(async () => await node.MetricAsync("durahub_answers_ignored_total") > 0);
        Assert.Equal("3", await FinishAsync(app, "order"));
    }

    /// <summary>DTFx waits for its items before it stops the service.</summary>
    [Fact]
    public async Task A_waiting_session_ends_with_its_timeout_or_with_the_dispatcher()
    {
        await node.RunAsync("--ephemeral");
        foreach (bool stops in new[] { true, false })
        {
            await using DtfxApp app = DtfxApp.On(node.Endpoint, it =>
                (it.ExtendedSessionsEnabled, it.ExtendedSessionIdleTimeout) = (true, TimeSpan.FromSeconds(stops ? 3600 : 1)));
            WeakReference? state = null;
            app.Exactly("Waits", async flow =>
            {
                state = new WeakReference(flow);
                return await flow.EventAsync("Go");
            });
            await app.StartAsync();
            await app.BeginAsync("Waits");
            await app.UntilAsync("Waits", it => it.OrchestrationStatus == OrchestrationStatus.Running);
            await (stops ? app.Worker.TaskOrchestrationDispatcher.StopAsync(forced: true) : Task.CompletedTask);
            await Wait.UntilAsync(() =>
            {
                GC.Collect();
                return !state!.IsAlive;
            });
        }
    }

    private static async Task RunUntilEventAsync(DtfxApp app, string id, int steps)
    {
        await app.BeginAsync("Sequence", steps, id);
        await app.UntilAsync(id, state => state.Status == $"\"{steps} done\"");
    }

    private static async Task<string> FinishAsync(DtfxApp app, string id)
    {
        await app.Client.RaiseEventAsync(new OrchestrationInstance { InstanceId = id }, "Go", "");
        return await app.OutputAsync(id);
    }

    private int Beginnings(string id) => beginnings.Count(it => it == id);

    private async Task<DtfxApp> StartAsync(Action<DurahubOptions>? change = null, params string[] flags)
    {
        await node.RunAsync(["--ephemeral", .. flags]);
        var app = DtfxApp.On(node.Endpoint, options =>
        {
            options.TaskHub = "default";
            options.ExtendedSessionsEnabled = true;
            options.ExtendedSessionIdleTimeout = TimeSpan.FromHours(1);
            change?.Invoke(options);
        });

        // The result counts the steps whose time is the same as in their first run.
        app.Orchestration("Sequence", async flow =>
        {
            beginnings.Enqueue(flow.Id);
            int stable = 0;
            for (int step = 0; step < flow.Input; step++)
            {
                string time = $"{flow.Context.CurrentUtcDateTime.Ticks}";
                stable += await flow.CallAsync<string>("Echo", time) == time ? 1 : 0;
            }

            flow.Status = $"{flow.Input} done";
            await flow.EventAsync("Go");
            return stable;
        });
        return await app.StartAsync();
    }
}
