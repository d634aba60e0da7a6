using System.Collections.Concurrent;
using System.Diagnostics;
using DurableTask.Core;
using DurableTask.Core.Entities;
using DurableTask.Core.Exceptions;
using DurableTask.Core.History;
using DurableTask.Core.Query;
using Newtonsoft.Json.Linq;

namespace Durahub.Tests.Dtfx;

/// <summary>What a DTFx program can do. The same tests pass with Microsoft's provider for Azure Storage.</summary>
[Trait("Reference", "yes")]
public sealed class FeatureTests(FeatureTests.Fixture shared) : IClassFixture<FeatureTests.Fixture>
{
    private static readonly TimeSpan Moment = TimeSpan.FromMilliseconds(200);

    private DtfxApp App => shared.App;

    private TaskHubClient Client => App.Client;

    [Fact]
    public async Task Activities_return_their_results_unchanged()
    {
        string?[] texts = ["Grüße 🌍", "2024-01-02T03:04:05.000Z", "", null];
        string output = await App.RunAsync("Texts", async flow =>
            texts.SequenceEqual(await Task.WhenAll(texts.Select(text => flow.CallAsync<string?>("Echo", text)))));
        Assert.Equal("true", output);
    }

    [Fact]
    public async Task Retry_handlers_and_catch_blocks_get_the_original_exception()
    {
        int attempts = 0;
        App.Activity<int, int>("Unreliable", _ => ++attempts < 3 ? throw new TimeoutException("late") : throw new InvalidDataException("declined"));
        var retry = new RetryOptions(TimeSpan.FromMilliseconds(10), 9) { Handle = error => error.InnerException is TimeoutException };
        string output = await App.RunAsync("Retries", async flow =>
        {
            try
            {
                return $"{await flow.Context.ScheduleWithRetry<int>("Unreliable", "", retry, 0)}";
            }
            catch (TaskFailedException error)
            {
                return $"{error.InnerException?.GetType().Name} {error.Message} {error.FailureDetails is null}";
            }
        });
        Assert.Equal(("\"InvalidDataException declined True\"", 3), (output, attempts));
    }

    [Fact]
    public async Task Failure_details_keep_their_causes()
    {
        await using DtfxApp app = await shared.NewApp().StartAsync(ErrorPropagationMode.UseFailureDetails);
        app.Activity<int, int>("Fails", _ => throw new InvalidDataException("declined", new TimeoutException("late")));
        app.Orchestration("Order", flow => flow.CallAsync<int>("Fails", 0));
        await app.BeginAsync("Order");
        OrchestrationState state = await app.EndAsync("Order");
        Assert.StartsWith("DurableTask.Core.Exceptions.TaskFailedException: Task 'Fails' (#0) failed", state.Output);

        string caught = await app.RunAsync("Catches", async flow =>
        {
            Task<int> step = flow.CallAsync<int>("Fails", 0);
            await Task.WhenAny(step);
            FailureDetails details = ((TaskFailedException)step.Exception!.InnerException!).FailureDetails!;
            return $"{details} / {details.InnerFailure}";
        });
        Assert.Equal("\"System.IO.InvalidDataException: declined / System.TimeoutException: late\"", caught);
    }

    [Fact]
    public async Task A_timer_waits_and_the_clock_is_the_same_in_a_replay()
    {
        string output = await App.RunAsync("Timers", async flow =>
        {
            DateTime begin = flow.Context.CurrentUtcDateTime;
            string first = await flow.CallAsync<string>("Echo", $"{begin.Ticks}");
            await flow.Context.CreateTimer(begin + Moment, 0);

            // Azure Storage may fire a timer early.
            bool hasWaited = flow.Context.CurrentUtcDateTime >= begin + Moment || Setup.Reference is not null;
            return $"{first == $"{begin.Ticks}"} {begin.Kind} {hasWaited}";
        });
        Assert.Equal("\"True Utc True\"", output);
    }

    [Fact]
    public async Task A_suspended_orchestration_keeps_its_events_and_its_custom_status()
    {
        App.Orchestration("Approval", flow =>
        {
            flow.Status = "waiting";
            return flow.EventAsync("Go");
        });
        OrchestrationInstance instance = await App.BeginAsync("Approval");
        await App.UntilAsync("Approval", state => state.Status == "\"waiting\"");
        await Client.SuspendInstanceAsync(instance, "audit");
        await App.UntilAsync("Approval", state => state.OrchestrationStatus == OrchestrationStatus.Suspended);
        await Client.RaiseEventAsync(instance, "Go", 7);
        await Client.ResumeInstanceAsync(instance, "done");
        Assert.Equal("\"7\"", await App.OutputAsync("Approval"));
    }

    [Fact]
    public async Task A_child_gets_tags_and_a_version_and_reports_its_exception()
    {
        App.Orchestration<int>("Child", _ => throw new InvalidDataException("out of stock"));
        App.Orchestration("Parent", async flow =>
        {
            Task<int> child = flow.Context.CreateSubOrchestrationInstance<int>("Child", "7", "Child", 0, new Dictionary<string, string> { ["own"] = "b" });
            await Task.WhenAny(child);
            return child.Exception!.InnerException!.InnerException?.GetType().Name;
        });
        await Client.CreateOrchestrationInstanceAsync("Parent", "", "Parent", 0, new Dictionary<string, string> { ["tenant"] = "a" });
        Assert.Equal("\"InvalidDataException\"", await App.OutputAsync("Parent"));
        OrchestrationState child = await App.EndAsync("Child");
        Assert.Equal(("7", "out of stock", "Parent"), (child.Version, child.Output, child.ParentInstance.OrchestrationInstance.InstanceId));
        Assert.Equal(["own=b", "tenant=a"], child.Tags.Select(tag => $"{tag.Key}={tag.Value}").Order());
    }

    [Fact]
    public async Task Middleware_sees_the_tags_of_the_orchestration_of_an_activity()
    {
        var seen = new ConcurrentQueue<string>();
        await using DtfxApp app = shared.NewApp();
        app.Worker.AddActivityDispatcherMiddleware((context, next) =>
        {
            seen.Enqueue(context.GetProperty<OrchestrationExecutionContext>().OrchestrationTags["tenant"]);
            return next();
        });
        await app.StartAsync();
        app.Orchestration("Tagged", _ => Task.FromResult(0));
        await app.Client.CreateOrchestrationInstanceAsync("Tagged", "", "Tagged", 0, new Dictionary<string, string> { ["tenant"] = "a" });
        await app.OutputAsync("Tagged");
        Assert.Equal(["a"], seen);
    }

    /// <summary>DTFx runs all these generations in one work item.</summary>
    [Fact]
    public async Task Each_generation_sends_its_requests_once()
    {
        var counter = new EntityId("counter", "generations");
        var tags = new Dictionary<string, string> { [OrchestrationTags.FireAndForget] = "" };
        App.Orchestration("Forgotten", flow => Task.FromResult(flow.Input));
        App.Exactly("Generations", async flow =>
        {
            flow.Signal(counter, "add", 1 << (4 * flow.Input));
            _ = flow.Context.CreateSubOrchestrationInstance<int>("Forgotten", "", $"forgotten-{flow.Input}", flow.Input, tags);
            if (flow.Input < 3)
            {
                flow.Context.ContinueAsNew($"v{flow.Input + 1}", flow.Input + 1);
                return null;
            }

            return await flow.CallAsync<string>("Echo", flow.Context.Version);
        });
        await App.BeginAsync("Generations");
        Assert.Equal("\"v3\"", await App.OutputAsync("Generations"));
        await App.CountAsync(counter, $"{0x1111}");
        Assert.Equal(["0", "1", "2", "3"], await Task.WhenAll(Enumerable.Range(0, 4).Select(it => App.OutputAsync($"forgotten-{it}"))));
    }

    [Fact]
    public async Task Entities_are_called_locked_and_signalled()
    {
        (var dated, var other) = (new EntityId("counter", "2024-01-02T03:04:05.000Z"), new EntityId("counter", "other"));
        App.Orchestration("Started", _ => Task.FromResult("by an entity"));
        string output = await App.RunAsync("Entities", async flow =>
        {
            flow.Signal(other, "add", 10, flow.Context.CurrentUtcDateTime + Moment);
            await flow.LockAsync(dated, other);
            string? sum = (await flow.CallEntityAsync(dated, "add", 5)).Result;
            FailureDetails? failure = (await flow.CallEntityAsync(dated, "fail")).FailureDetails;
            flow.Unlock();
            await flow.CallEntityAsync(new EntityId("counter", "third"), "forward", other.ToString());
            await flow.CallEntityAsync(dated, "start", "started");
            return $"{sum} {failure}";
        });
        Assert.Equal("\"5 System.IO.InvalidDataException: the account is closed\"", output);
        Assert.Equal("\"by an entity\"", await App.OutputAsync("started"));
        await App.CountAsync(other, "11");
        EntityBackendQueries.EntityQueryResult found = await App.Service.EntityBackendQueries!.QueryEntitiesAsync(
            new() { InstanceIdStartsWith = "@counter@2024", IncludeState = true }, default);
        Assert.Equal([(dated, "5", null)], found.Results.Select(it => (it.EntityId, it.SerializedState!, it.LockedBy)));
    }

    /// <summary>microsoft/durabletask-mssql#120</summary>
    [Fact]
    public async Task A_start_keeps_an_ended_instance_whose_status_is_in_the_dedupe_list()
    {
        await App.RunAsync("Once", flow => Task.FromResult(flow.Input));
        await Assert.ThrowsAsync<OrchestrationAlreadyExistsException>(() =>
            Client.CreateOrchestrationInstanceAsync("Once", "", "Once", 1, null, [OrchestrationStatus.Completed]));
        Assert.Equal("0", await App.OutputAsync("Once"));
    }

    /// <summary>microsoft/durabletask-mssql#81</summary>
    [Fact]
    public async Task The_result_of_an_activity_is_dropped_after_a_termination()
    {
        (var release, int runs) = (new TaskCompletionSource<int>(), 0);
        App.Activity("Blocked", (int _) =>
        {
            Interlocked.Increment(ref runs);
            return release.Task;
        });
        App.Orchestration("Terminated", flow => flow.CallAsync<int>("Blocked", 0));
        OrchestrationInstance instance = await App.BeginAsync("Terminated");
        await Wait.UntilAsync(() => runs == 1);
        await Client.TerminateInstanceAsync(instance, "enough");
        await App.EndAsync("Terminated");
        release.SetResult(1);

        // An abandoned activity would come back after one second.
        await App.RunAsync("Later", flow => flow.Context.CreateTimer(flow.Context.CurrentUtcDateTime.AddSeconds(1.5), 0));
        OrchestrationState state = await App.EndAsync("Terminated");
        Assert.Equal((OrchestrationStatus.Terminated, "enough", 1), (state.OrchestrationStatus, state.Output, runs));
    }

    [Fact]
    public async Task Queries_histories_and_purges_find_only_what_matches()
    {
        await using DtfxApp app = await shared.NewApp().StartAsync();
        app.Orchestration("Job", flow => flow.Input == 0 ? throw new InvalidDataException("broken") : Task.FromResult(flow.Input));
        for (int number = 0; number < 3; number++)
        {
            await app.BeginAsync("Job", number, $"job-{number}");
            await app.EndAsync($"job-{number}");
        }

        var query = new OrchestrationQuery { InstanceIdPrefix = "job-", RuntimeStatus = [OrchestrationStatus.Completed] };
        OrchestrationQueryResult page = await ((IOrchestrationServiceQueryClient)app.Service).GetOrchestrationWithQueryAsync(query, default);
        Assert.Equal(["1", "2"], page.OrchestrationState.Select(it => it.Output).Order());
        IEnumerable<EventType> history = JArray.Parse(await app.Client.GetOrchestrationHistoryAsync(page.OrchestrationState.First().OrchestrationInstance))
            .Select(it => it["EventType"]!.ToObject<EventType>())
            .Where(it => it is not (EventType.OrchestratorStarted or EventType.OrchestratorCompleted));
        Assert.Equal([EventType.ExecutionStarted, EventType.TaskScheduled, EventType.TaskCompleted, EventType.ExecutionCompleted], history);

        var purges = (IOrchestrationServicePurgeClient)app.Service;
        DateTime yesterday = DateTime.UtcNow.AddDays(-1);
        Assert.Equal(0, (await purges.PurgeInstanceStateAsync(new PurgeInstanceFilter(yesterday.AddDays(-1), yesterday, null))).DeletedInstanceCount);
        Assert.Equal(1, (await purges.PurgeInstanceStateAsync(new PurgeInstanceFilter(yesterday, null, [OrchestrationStatus.Failed]))).DeletedInstanceCount);
        Assert.Equal(1, (await purges.PurgeInstanceStateAsync("job-1")).DeletedInstanceCount);
        Assert.Null(await app.Client.GetOrchestrationStateAsync("job-1"));
        Assert.NotNull(await app.Client.GetOrchestrationStateAsync("job-2"));
    }

    [Fact]
    public async Task All_turns_continue_one_span()
    {
        var spans = new ConcurrentQueue<Activity>();
        using var listener = new ActivityListener
        {
            ShouldListenTo = source => source.Name == "DurableTask.Core",
            Sample = (ref ActivityCreationOptions<ActivityContext> _) => ActivitySamplingResult.AllDataAndRecorded,
            ActivityStopped = spans.Enqueue,
        };
        ActivitySource.AddActivityListener(listener);
        await App.RunAsync("Traced", flow => flow.CallAsync<string>("Echo", "first"));

        Activity orchestration = spans.Last(it => it.OperationName == "orchestration:Traced");
        Activity[] Children(Activity parent) => [.. spans.Where(it => it.ParentSpanId == parent.SpanId)];
        Assert.Equal(["activity:Echo", "activity:Echo"], Children(orchestration).SelectMany(Children).Select(it => it.OperationName));
        Assert.Contains(orchestration, Children(spans.Single(it => it.OperationName == "create_orchestration:Traced")));
    }

    public sealed class Fixture : IAsyncLifetime
    {
        private Node? node;

        public DtfxApp App { get; private set; } = null!;

        public DtfxApp NewApp() => node is null ? new DtfxApp(null) : DtfxApp.On(node.Endpoint);

        public async Task InitializeAsync()
        {
            node = Setup.Reference is null ? await Node.StartAsync() : null;
            App = await NewApp().StartAsync();
        }

        public async Task DisposeAsync()
        {
            await App.DisposeAsync();
            node?.Dispose();
        }
    }
}
