using DurableTask.Core;
using DurableTask.Core.Entities;
using Durahub.DurableTask.Connection;
using Durahub.DurableTask.Conversion;
using Durahub.DurableTask.Work;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;

namespace Durahub.DurableTask;

/// <summary>
/// A task hub of Durahub for the Durable Task Framework. Pass it to a <see cref="TaskHubWorker"/>, to a
/// <see cref="TaskHubClient"/>, or to both. It is safe for several threads, and connects at its first call.
/// </summary>
public sealed partial class DurahubOrchestrationService : IEntityOrchestrationService, IDisposable
{
    private readonly DurahubOptions options;
    private readonly Server server;
    private readonly ILogger logger;
    private readonly HandBackRule handBackRule;
    private DurahubNames? names;
    private Worker? worker;

    /// <summary>Creates a service with default options.</summary>
    /// <param name="connectionString">See <see cref="DurahubOptions.FromConnectionString"/>.</param>
    /// <exception cref="ArgumentException">The connection string is not valid.</exception>
    public DurahubOrchestrationService(string connectionString)
        : this(DurahubOptions.FromConnectionString(connectionString))
    {
    }

    /// <summary>Creates a service.</summary>
    /// <param name="options">The options. Later changes have no effect.</param>
    /// <exception cref="ArgumentException">An option is not valid.</exception>
    public DurahubOrchestrationService(DurahubOptions options)
        : this(options, options?.LoggerFactory?.CreateLogger("Durahub.DurableTask") ?? NullLogger.Instance)
    {
    }

    internal DurahubOrchestrationService(DurahubOptions? options, ILogger logger)
    {
        ArgumentNullException.ThrowIfNull(options);
        this.options = options.Validated();
        this.logger = logger;
        server = new Server(this.options);
        handBackRule = new HandBackRule(logger);
        names = options.Names?.Copy();
    }

    int IOrchestrationService.TaskOrchestrationDispatcherCount => 1;

    int IOrchestrationService.TaskActivityDispatcherCount => 1;

    int IOrchestrationService.MaxConcurrentTaskOrchestrationWorkItems
    {
        get
        {
            long places = (long)options.MaxConcurrentOrchestrations + (IsClassic ? options.MaxConcurrentEntities : 0);

            // A waiting session keeps its place, and DTFx gives sessions only half of the places. The server still
            // limits the running turns.
            if (options.ExtendedSessionsEnabled)
            {
                places = 2 * (places + options.MaxConcurrentOrchestrations);
            }

            return (int)Math.Min(int.MaxValue, places);
        }
    }

    int IOrchestrationService.MaxConcurrentTaskActivityWorkItems => options.MaxConcurrentActivities;

    BehaviorOnContinueAsNew IOrchestrationService.EventBehaviourForContinueAsNew => BehaviorOnContinueAsNew.Carryover;

    /// <inheritdoc/>
    public EntityBackendProperties EntityBackendProperties => new()
    {
        // The server delivers operations once and in order, at any time in the future.
        EntityMessageReorderWindow = TimeSpan.Zero,
        MaximumSignalDelayTime = TimeSpan.MaxValue,
        SupportsImplicitEntityDeletion = true,
        MaxConcurrentTaskEntityWorkItems = options.MaxConcurrentEntities,
        MaxEntityOperationBatchSize = options.MaxEntityOperationBatchSize,
        UseSeparateQueueForEntityWorkItems = !IsClassic,
    };

    /// <inheritdoc/>
    public EntityBackendQueries EntityBackendQueries => new EntityQueries(server);

    /// <summary>
    /// Whether Durable Functions is in its classic mode, which serves in-process .NET, Python, Node and PowerShell. It then
    /// runs entities as orchestrations.
    /// </summary>
    internal bool IsClassic { get; set; }

    /// <summary>The <c>defaultVersion</c> of a Functions app.</summary>
    internal string? AppVersion { get; init; }

    /// <summary>Null unless a Functions app has JSON settings of its own.</summary>
    internal AppFormat? AppFormat { get; init; }

    /// <summary>
    /// Whether the start of the worker succeeds during an outage, after a short wait. A Functions
    /// host would repeat a failed start with pauses of up to two minutes, and the server does not wait so long for its names.
    /// </summary>
    internal bool StartsDuringOutage { get; init; }

    /// <summary>Whether a Functions host runs the functions in another process.</summary>
    internal bool HasLanguageWorker { get; init; }

    /// <summary>See <see cref="Worker.LanguageWorkerEnds"/>.</summary>
    internal CancellationToken LanguageWorkerEnds { get; set; }

    /// <summary>In its gRPC mode, the extension itself abandons the work whose language worker has failed.</summary>
    private bool ReportsHostErrorsAsFailures => HasLanguageWorker && IsClassic;

    private Worker RunningWorker => worker ?? throw new InvalidOperationException("The worker has not been started.");

    /// <summary>Creates the task hub unless it exists. Does nothing if only an administrator may create it.</summary>
    /// <inheritdoc/>
    public Task CreateIfNotExistsAsync()
    {
        if (StartsDuringOutage)
        {
            // The start of the worker follows, and its stream creates the task hub.
            CreateHubAtFirstCall();
            return Task.CompletedTask;
        }

        return server.CallAsync(
            Repeat.Always, server.TryCreateHubAsync, CancellationToken.None, problem => logger.StartWaits(options.RetryTimeout, problem));
    }

    /// <summary>Creates the task hub unless it exists. Unlike in some other providers, this call deletes nothing.</summary>
    /// <inheritdoc/>
    public Task CreateAsync() => CreateAsync(recreateInstanceStore: false);

    /// <summary>Creates the task hub. This needs the role admin.</summary>
    /// <param name="recreateInstanceStore">Whether to delete all instances of an existing task hub.</param>
    /// <inheritdoc/>
    public Task CreateAsync(bool recreateInstanceStore) => server.CallAsync(
        recreateInstanceStore ? Repeat.IfNotExecuted : Repeat.Always,
        call => server.Rpc.CreateTaskHubAsync(new() { RecreateIfExists = recreateInstanceStore }, call).ResponseAsync,
        CancellationToken.None);

    /// <summary>Deletes the task hub with all its instances. This needs the role admin.</summary>
    /// <inheritdoc/>
    public Task DeleteAsync() => server.CallAsync(
        Repeat.IfNotExecuted, call => server.Rpc.DeleteTaskHubAsync(new(), call).ResponseAsync, CancellationToken.None);

    Task IOrchestrationService.DeleteAsync(bool deleteInstanceStore) => deleteInstanceStore
        ? DeleteAsync()
        : throw new NotSupportedException("Durahub cannot delete a task hub and keep its instances.");

    /// <summary>Returns the endpoints and the task hub, without secrets.</summary>
    /// <inheritdoc/>
    public override string ToString() => server.Name;

    /// <summary>Closes the connections. Stop the worker first, so that its running work can end.</summary>
    public void Dispose()
    {
        worker?.Dispose();
        server.Dispose();
    }

    Task IOrchestrationService.StartAsync()
    {
        worker?.Dispose();
        worker = new Worker(server, options, logger, IsClassic) { Names = names, LanguageWorkerEnds = LanguageWorkerEnds };
        return worker.StartAsync(StartsDuringOutage);
    }

    Task IOrchestrationService.StopAsync() => worker?.StopAsync() ?? Task.CompletedTask;

    // Durable Functions stops by force unless the app opts out. Without a drain, each deploy would repeat activities.
    Task IOrchestrationService.StopAsync(bool isForced) => worker?.StopAsync() ?? Task.CompletedTask;

    // DTFx asks after each action. No other call shows the generations between the first and the last one of a work item.
    bool IOrchestrationService.IsMaxMessageCountExceeded(int currentMessageCount, OrchestrationRuntimeState runtimeState)
    {
        Generations.Observe(runtimeState);
        return false;
    }

    // A pause would delay all instances. The server delays only the one whose item has failed (R3.62).
    int IOrchestrationService.GetDelayInSecondsAfterOnProcessException(Exception exception) => 0;

    int IOrchestrationService.GetDelayInSecondsAfterOnFetchException(Exception exception) => 1;

    Task<TaskOrchestrationWorkItem> IOrchestrationService.LockNextTaskOrchestrationWorkItemAsync(
        TimeSpan receiveTimeout, CancellationToken cancellationToken) =>
        TakeInstanceItemAsync(RunningWorker.Turns, receiveTimeout, cancellationToken);

    Task<TaskOrchestrationWorkItem> IEntityOrchestrationService.LockNextOrchestrationWorkItemAsync(
        TimeSpan receiveTimeout, CancellationToken cancellationToken) =>
        TakeInstanceItemAsync(RunningWorker.Turns, receiveTimeout, cancellationToken);

    Task<TaskOrchestrationWorkItem> IEntityOrchestrationService.LockNextEntityWorkItemAsync(
        TimeSpan receiveTimeout, CancellationToken cancellationToken) =>
        TakeInstanceItemAsync(RunningWorker.Batches, receiveTimeout, cancellationToken);

    Task<TaskActivityWorkItem> IOrchestrationService.LockNextTaskActivityWorkItem(
        TimeSpan receiveTimeout, CancellationToken cancellationToken) =>
        RunningWorker.TakeAsync<TaskActivityWorkItem>(
            RunningWorker.Activities, lease => new ActivityItem(lease), receiveTimeout, cancellationToken)!;

    Task IOrchestrationService.RenewTaskOrchestrationWorkItemLockAsync(TaskOrchestrationWorkItem workItem) => Task.CompletedTask;

    Task<TaskActivityWorkItem> IOrchestrationService.RenewTaskActivityWorkItemLockAsync(TaskActivityWorkItem workItem) =>
        Task.FromResult(workItem);

    Task IOrchestrationService.CompleteTaskOrchestrationWorkItemAsync(
        TaskOrchestrationWorkItem workItem,
        OrchestrationRuntimeState newOrchestrationRuntimeState,
        IList<TaskMessage> outboundMessages,
        IList<TaskMessage> orchestratorMessages,
        IList<TaskMessage> timerMessages,
        TaskMessage continuedAsNewMessage,
        OrchestrationState orchestrationState)
    {
        var item = (InstanceItem)workItem;
        P.TaskFailureDetails? error = ReportsHostErrorsAsFailures ? HostErrors.OfOrchestrator(DtfxExecutor.ErrorOf(item)) : null;
        if (error is not null && handBackRule.Applies(item.Lease, error))
        {
            return AbandonAsync(item.Lease);
        }

        return item.CompleteAsync(new TurnOutcome(item.OrchestrationRuntimeState, newOrchestrationRuntimeState, outboundMessages, orchestratorMessages)
        {
            ErrorMessage = error is not null && HostErrors.IsCrash(error) ? HostErrors.DescribeCrash(error) : null,
        });
    }

    Task IOrchestrationService.CompleteTaskActivityWorkItemAsync(TaskActivityWorkItem workItem, TaskMessage responseMessage)
    {
        var item = (ActivityItem)workItem;
        P.ActivityResponse response = item.ToResponse(responseMessage.Event, server.Limits.PayloadBytes);
        if (ReportsHostErrorsAsFailures && response.FailureDetails is { } error && handBackRule.Applies(item.Lease, error))
        {
            return AbandonAsync(item.Lease);
        }

        return item.Lease.Worker.CompleteAsync(item.Lease, (rpc, call) => rpc.CompleteActivityTaskAsync(response, call).ResponseAsync);
    }

    Task IOrchestrationService.AbandonTaskOrchestrationWorkItemAsync(TaskOrchestrationWorkItem workItem) =>
        ((InstanceItem)workItem).ReleaseAsync();

    Task IOrchestrationService.ReleaseTaskOrchestrationWorkItemAsync(TaskOrchestrationWorkItem workItem) =>
        ((InstanceItem)workItem).ReleaseAsync();

    Task IOrchestrationService.AbandonTaskActivityWorkItemAsync(TaskActivityWorkItem workItem) =>
        AbandonAsync(((ActivityItem)workItem).Lease);

    /// <summary>Replaces <see cref="DurahubOptions.Names"/> from the next start of the worker on.</summary>
    internal void SetNames(DurahubNames known) => names = known.Copy();

    /// <summary>See <see cref="Server.CreatesMissingHub"/>.</summary>
    internal void CreateHubAtFirstCall() => server.CreatesMissingHub = true;

    private static Task AbandonAsync(Lease lease) => lease.Worker.AbandonAsync(lease);

    private Task<TaskOrchestrationWorkItem> TakeInstanceItemAsync(LeaseQueue queue, TimeSpan timeout, CancellationToken stopping) =>
        RunningWorker.TakeAsync(queue, lease => ToInstanceItem(lease, stopping), timeout, stopping)!;

    private TaskOrchestrationWorkItem ToInstanceItem(Lease lease, CancellationToken stopping)
    {
        AppFormat? format = IsClassic ? AppFormat : null;
        if (lease.Item.OrchestratorRequest is null)
        {
            return new BatchItem(lease, IsClassic, AppVersion, format);
        }

        return options.ExtendedSessionsEnabled ? new SessionItem(lease, IsClassic, format, stopping) : new TurnItem(lease, IsClassic, format);
    }
}
