using System.Collections.Concurrent;
using DurableTask.AzureStorage;
using DurableTask.Core;
using DurableTask.Core.Entities;
using Durahub.DurableTask;

namespace Durahub.Tests.Dtfx;

/// <summary>A DTFx program with a worker and a client. A test adds its orchestrations and activities to it.</summary>
public sealed class DtfxApp : IAsyncDisposable
{
    private readonly Registry<TaskOrchestration> orchestrations = new();
    private readonly Registry<TaskActivity> activities = new();

    /// <summary>Creates a program. Null options mean Microsoft's provider on Azurite.</summary>
    public DtfxApp(DurahubOptions? options)
    {
        Service = options is not null ? new DurahubOrchestrationService(options) : new AzureStorageOrchestrationService(new()
        {
            StorageAccountClientProvider = new StorageAccountClientProvider(Setup.Reference!),
            TaskHubName = $"dtfx{Guid.NewGuid():N}",
            PartitionCount = 1,
            MaxQueuePollingInterval = TimeSpan.FromMilliseconds(200),
            UseSeparateQueueForEntityWorkItems = true,
            ThrowExceptionOnInvalidDedupeStatus = true,
        });
        var entities = new Registry<TaskEntity>();
        entities.Makers["counter"] = () => new Counter();
        Worker = new TaskHubWorker(Service, orchestrations, activities, entities);
        Client = new TaskHubClient((IOrchestrationServiceClient)Service);
        Activity("Echo", (string? text) => Task.FromResult(text));
    }

    public IEntityOrchestrationService Service { get; }

    public DurahubOrchestrationService Durahub => (DurahubOrchestrationService)Service;

    public TaskHubWorker Worker { get; }

    public TaskHubClient Client { get; }

    /// <summary>Creates a program with a task hub of its own.</summary>
    public static DtfxApp On(string endpoint, Action<DurahubOptions>? change = null)
    {
        var options = DurahubOptions.FromConnectionString($"Endpoint={endpoint};TaskHub=hub-{Guid.NewGuid():N}");
        change?.Invoke(options);
        return new DtfxApp(options);
    }

    public async Task<DtfxApp> StartAsync(ErrorPropagationMode errors = ErrorPropagationMode.SerializeExceptions)
    {
        Worker.ErrorPropagationMode = errors;
        await Service.CreateIfNotExistsAsync();
        await Worker.StartAsync();
        Worker.TaskActivityDispatcher.IncludeDetails = Worker.TaskOrchestrationDispatcher.IncludeDetails = true;
        return this;
    }

    /// <summary>Adds an orchestration that runs one more activity at its end, so that all its steps are replayed.</summary>
    public void Orchestration<T>(string name, Func<Flow, Task<T>> body) => Exactly(name, async flow =>
    {
        T result = await body(flow);
        await flow.CallAsync<string>("Echo", "one more turn");
        return result;
    });

    public void Exactly(string name, Func<Flow, Task<object?>> body) => orchestrations.Makers[name] = () => new Flow(body);

    /// <summary>Adds an orchestration on the base class without type arguments, which does not wrap errors.</summary>
    public void Untyped(string name, Func<TaskOrchestration> create) => orchestrations.Makers[name] = create;

    public void Activity<TInput, TResult>(string name, Func<TInput, Task<TResult>> body) =>
        activities.Makers[name] = () => new Step<TInput, TResult>(body);

    /// <summary>Starts the orchestration with this name. The name is also the id, unless another is given.</summary>
    public Task<OrchestrationInstance> BeginAsync(string name, int input = 0, string? id = null) =>
        Client.CreateOrchestrationInstanceAsync(name, "", id ?? name, input);

    public async Task<OrchestrationState> EndAsync(string id) =>
        await Client.WaitForOrchestrationAsync(new OrchestrationInstance { InstanceId = id }, Wait.Limit)
        ?? throw new TimeoutException($"{id} is still {(await Client.GetOrchestrationStateAsync(id))?.OrchestrationStatus}.");

    public async Task<string> OutputAsync(string id)
    {
        OrchestrationState state = await EndAsync(id);
        Assert.True(state.OrchestrationStatus == OrchestrationStatus.Completed, $"{state.OrchestrationStatus}: {state.Output}");
        return state.Output;
    }

    /// <summary>Adds an orchestration, runs it, and returns its output.</summary>
    public async Task<string> RunAsync<T>(string name, Func<Flow, Task<T>> body)
    {
        Orchestration(name, body);
        await BeginAsync(name);
        return await OutputAsync(name);
    }

    public Task UntilAsync(string id, Func<OrchestrationState, bool> condition) =>
        Wait.UntilAsync(async () => await Client.GetOrchestrationStateAsync(id) is { } state && condition(state));

    public async Task CountAsync(EntityId counter, string expected)
    {
        string? state = null;
        await Wait.UntilAsync(async () => (state = (await Service.EntityBackendQueries!.GetEntityAsync(counter, true))?.SerializedState) == expected)
            .ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing | ConfigureAwaitOptions.ContinueOnCapturedContext);
        Assert.Equal(expected, state);
    }

    public async ValueTask DisposeAsync()
    {
        // A test may have left an activity blocked, so the service ends without a drain.
        (Service as IDisposable)?.Dispose();
        await Worker.StopAsync(isForced: true).WaitAsync(Wait.Limit);
    }

    private sealed class Step<TInput, TResult>(Func<TInput, Task<TResult>> body) : AsyncTaskActivity<TInput, TResult>
    {
        protected override Task<TResult> ExecuteAsync(TaskContext context, TInput input) => body(input);
    }

    private sealed class Registry<T> : INameVersionObjectManager<T>
    {
        public ConcurrentDictionary<string, Func<T>> Makers { get; } = new();

        public void Add(ObjectCreator<T> creator) => throw new NotSupportedException();

        public T? GetObject(string name, string? version) => Makers.TryGetValue(name, out Func<T>? make) ? make() : default;
    }
}
