using System.Collections.Concurrent;
using Durahub.DurableTask.Connection;
using Grpc.Core;
using Microsoft.Extensions.Logging;
using Rpc = Durahub.DurableTask.Protocol.TaskHubSidecarService.TaskHubSidecarServiceClient;

namespace Durahub.DurableTask.Work;

/// <summary>
/// One run of a worker, from its start to its stop. It holds each work item from its arrival until the server has confirmed
/// a completion or an abandon.
/// </summary>
internal sealed class Worker : IDisposable
{
    /// <summary>
    /// A program can turn on <c>IncludeDetails</c> only after the worker has started, and Durable Functions does so. The
    /// failure of an earlier item would lack its exception.
    /// </summary>
    private static readonly TimeSpan FirstItemDelay = TimeSpan.FromMilliseconds(500);

    /// <summary>
    /// A Functions host cannot stop before its start has ended, and does not tell an extension that it wants to. So its start
    /// waits only for a short outage, such as the election of a leader.
    /// </summary>
    private static readonly TimeSpan HostStartTimeout = TimeSpan.FromSeconds(3);

    /// <summary>How long a stop tries to hand back its items. The server frees them itself when the connection ends.</summary>
    private static readonly TimeSpan HandBackTimeout = TimeSpan.FromSeconds(5);

    /// <summary>DTFx drops an activity that it gets during its stop. An activity that has not begun after this time is such a one.</summary>
    private static readonly TimeSpan BeginTimeout = TimeSpan.FromSeconds(5);

    /// <summary>How long results can still come from a language worker after its host has begun to stop.</summary>
    private static readonly TimeSpan LanguageWorkerGrace = TimeSpan.FromSeconds(10);

    private readonly DurahubOptions options;
    private readonly WorkStream stream;
    private readonly ConcurrentDictionary<Lease, bool> held = new();
    private readonly CancellationTokenSource draining = new();
    private readonly CancellationTokenSource stopped = new();
    private readonly TaskCompletionSource drained = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private Task receiving = Task.CompletedTask;
    private Task firstItemDelay = Task.CompletedTask;

    /// <summary>Creates a worker. <paramref name="isClassic"/> means that entities share the queue of the orchestrations.</summary>
    public Worker(Server server, DurahubOptions options, ILogger logger, bool isClassic)
    {
        (Server, this.options, Logger) = (server, options, logger);
        Turns = new LeaseQueue(Forget);
        Batches = isClassic ? Turns : new LeaseQueue(Forget);
        Activities = new LeaseQueue(Forget);
        Sessions = new Sessions(options.MaxConcurrentOrchestrations, options.ExtendedSessionIdleTimeout);
        stream = new WorkStream(server, logger, CreateRequest, Receive);
    }

    public Server Server { get; }

    public ILogger Logger { get; }

    /// <summary>Null means all names.</summary>
    public DurahubNames? Names { get; init; }

    /// <summary>
    /// Signals that the Functions host is about to end the process that runs the functions. After a change of host.json, for
    /// example, the host's own process lives on, and its calls to the old language worker never return.
    /// </summary>
    public CancellationToken LanguageWorkerEnds { get; init; }

    public LeaseQueue Turns { get; }

    public LeaseQueue Batches { get; }

    public LeaseQueue Activities { get; }

    public Sessions Sessions { get; }

    /// <summary>Returns when the first stream is open.</summary>
    /// <param name="startsDuringOutage">Whether it also returns after a short wait, and does not throw.</param>
    public async Task StartAsync(bool startsDuringOutage)
    {
        var opened = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        TimeSpan timeout = startsDuringOutage && options.RetryTimeout > HostStartTimeout ? HostStartTimeout : options.RetryTimeout;

        // The stream outlives the caller, so it must not continue the caller's trace.
        using (ExecutionContext.SuppressFlow())
        {
            receiving = Task.Run(() => stream.RunAsync(opened, timeout, startsDuringOutage, draining.Token));
        }

        await opened.Task.ConfigureAwait(false);
        firstItemDelay = Task.Delay(FirstItemDelay);
    }

    /// <summary>Lets a held item wait for DTFx. A turn first gets its whole history.</summary>
    public async Task EnqueueAsync(LeaseQueue queue, Lease lease)
    {
        bool isWhole = lease.Item.OrchestratorRequest is not { RequiresHistoryStreaming: true } turn
            || await TryLoadHistoryAsync(turn).ConfigureAwait(false);

        // A probe has no orchestration, and any answer will do (R3.77).
        bool isProbe = lease.Token.StartsWith("durahub-probe-", StringComparison.Ordinal);
        if (isProbe || !isWhole || !queue.TryAdd(lease))
        {
            await AbandonAsync(lease).ConfigureAwait(false);
        }
    }

    /// <summary>Returns the next item of a queue, or null after the timeout or the cancellation.</summary>
    public async Task<T?> TakeAsync<T>(LeaseQueue queue, Func<Lease, T> convert, TimeSpan timeout, CancellationToken cancellation)
        where T : class
    {
        await firstItemDelay.ConfigureAwait(false);

        Lease? lease = await queue.TakeAsync(timeout, cancellation).ConfigureAwait(false);
        try
        {
            return lease is null ? null : convert(lease);
        }
        catch (Exception error)
        {
            // A newer worker may be able to read the item. The message of the error could contain a payload.
            Logger.CannotConvert(lease!.InstanceId, error.GetType().Name);
            _ = AbandonAsync(lease);
            return null;
        }
    }

    /// <summary>Sends a result. It also counts after an abandon, if no other worker has been faster.</summary>
    public async Task CompleteAsync(Lease lease, Func<Rpc, CallOptions, Task> complete)
    {
        lease.BeginAnswer();
        if (!await SendAsync(lease, complete).ConfigureAwait(false))
        {
            lease.IsHandedBack = true;
            await SendAbandonAsync(lease).ConfigureAwait(false);
        }

        Forget(lease);
    }

    /// <summary>Hands an item back, unless it already has an answer.</summary>
    public async Task AbandonAsync(Lease lease)
    {
        if (lease.BeginAnswer())
        {
            lease.IsHandedBack = true;
            await SendAbandonAsync(lease).ConfigureAwait(false);
            Forget(lease);
        }
    }

    /// <summary>Takes no more work, and waits for the running items. DTFx itself waits only for a few seconds.</summary>
    public async Task StopAsync()
    {
        if (stopped.IsCancellationRequested)
        {
            return;
        }

        Sessions.Close();
        await draining.CancelAsync().ConfigureAwait(false);
        await receiving.ConfigureAwait(false);

        // A stream that accepts nothing frees the items that were on their way. It also keeps the leases of the running
        // items, even behind a proxy or across a broken connection.
        var opened = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        Task keeping = KeepLeasesAsync(opened);
        _ = AbandonWaitingAsync();
        _ = AbandonDroppedAsync();
        if (!held.IsEmpty)
        {
            await WaitForRunningItemsAsync().ConfigureAwait(false);
        }

        // Completions may be on their way too.
        _ = Task.WhenAll(held.Keys.Select(AbandonAsync));
        Task answered = held.IsEmpty ? Task.CompletedTask : drained.Task;
        await Task.WhenAll(opened.Task, answered).WaitAsync(HandBackTimeout).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        await stopped.CancelAsync().ConfigureAwait(false);
        await keeping.ConfigureAwait(false);
    }

    /// <summary>Ends the worker without a drain. The sources stay usable, because DTFx may still answer an item.</summary>
    public void Dispose()
    {
        Sessions.Close();
        draining.Cancel();
        stopped.Cancel();
        _ = AbandonWaitingAsync();
        drained.TrySetResult();
    }

    private async Task WaitForRunningItemsAsync()
    {
        Logger.Draining(held.Count, options.DrainTimeout);
        using var lost = new CancellationTokenSource();
        using CancellationTokenRegistration registration = LanguageWorkerEnds.Register(() => lost.CancelAfter(LanguageWorkerGrace));
        try
        {
            await drained.Task.WaitAsync(options.DrainTimeout, lost.Token).ConfigureAwait(false);
        }
        catch (TimeoutException)
        {
            Logger.DrainTimedOut(held.Count);
        }
        catch (OperationCanceledException)
        {
            Logger.LanguageWorkerEnded(held.Count);
        }
    }

    private Task AbandonWaitingAsync() =>
        Task.WhenAll(new[] { Turns, Batches, Activities }.SelectMany(queue => queue.Close()).Select(AbandonAsync));

    private async Task AbandonDroppedAsync()
    {
        await Task.Delay(BeginTimeout, stopped.Token).ConfigureAwait(false);
        await Task.WhenAll(held.Keys.Where(it => it is { Item.ActivityRequest: not null, HasBegun: false }).Select(AbandonAsync)).ConfigureAwait(false);
    }

    private async Task KeepLeasesAsync(TaskCompletionSource opened)
    {
        // If the first attempt fails, the stop need not wait for it. But running items still need a stream.
        await stream.RunAsync(opened, TimeSpan.Zero, outlastsOutage: false, stopped.Token).ConfigureAwait(false);
        await opened.Task.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        await stream.RunAsync(null, TimeSpan.Zero, outlastsOutage: false, stopped.Token).ConfigureAwait(false);
    }

    private P.GetWorkItemsRequest CreateRequest() => new()
    {
        MaxConcurrentOrchestrationWorkItems = options.MaxConcurrentOrchestrations,
        MaxConcurrentActivityWorkItems = options.MaxConcurrentActivities,
        MaxConcurrentEntityWorkItems = options.MaxConcurrentEntities,
        Capabilities = { P.WorkerCapability.HistoryStreaming },
        MaxReceiveBytes = Server.ReceiveBytes,
        WantsOrchestrationTags = true,
        HeldTokens = { ListHeldTokens() },
        RenewsHeldTokens = true,
        WorkItemFilters = CurrentFilters(),

        // These names also count during a stop, because the worker may come back.
        KnownNames = Names?.ToFilters(),
    };

    private P.WorkItemFilters? CurrentFilters()
    {
        if (draining.IsCancellationRequested)
        {
            // Empty filters would accept everything (R3.8). Operators see this name in the list of workers.
            return new() { Orchestrations = { new P.OrchestrationFilter { Name = "(stopping)" } } };
        }

        return Names is { AcceptsUnknown: false } ? Names.ToFilters() : null;
    }

    private List<string> ListHeldTokens()
    {
        lock (held)
        {
            List<Lease> listed = [.. held.Keys.Where(it => it.Item.OrchestratorRequest is null)];
            listed.ForEach(it => it.IsListed = true);
            return listed.ConvertAll(it => it.Token);
        }
    }

    private void Receive(P.WorkItem item)
    {
        LeaseQueue? queue = item.RequestCase switch
        {
            P.WorkItem.RequestOneofCase.OrchestratorRequest => Turns,
            P.WorkItem.RequestOneofCase.ActivityRequest => Activities,
            P.WorkItem.RequestOneofCase.EntityRequestV2 => Batches,
            _ => null,
        };
        if (queue is not null)
        {
            var lease = new Lease(this, item);
            held[lease] = true;
            if (!Sessions.TryResume(lease))
            {
                _ = EnqueueAsync(queue, lease);
            }
        }
    }

    /// <summary>A turn must never run with a part of its history, because the orchestration would fail for good.</summary>
    private async Task<bool> TryLoadHistoryAsync(P.OrchestratorRequest turn)
    {
        var request = new P.StreamInstanceHistoryRequest
        {
            InstanceId = turn.InstanceId,
            ExecutionId = turn.ExecutionId,
            ForWorkItemProcessing = true,
        };
        try
        {
            turn.PastEvents.Add(await Server.ReadHistoryAsync(request, draining.Token).ConfigureAwait(false));

            // The history is empty if the orchestration has been replaced or purged in the meantime (R2.95).
            return turn.PastEvents.Count > 0;
        }
        catch (Exception error)
        {
            if (!draining.IsCancellationRequested)
            {
                Logger.CannotLoadHistory(turn.InstanceId, error.Message);
            }

            return false;
        }
    }

    private Task<bool> SendAbandonAsync(Lease lease) => SendAsync(lease, (rpc, call) => lease.Item.RequestCase switch
    {
        P.WorkItem.RequestOneofCase.OrchestratorRequest =>
            rpc.AbandonTaskOrchestratorWorkItemAsync(new() { CompletionToken = lease.Token }, call).ResponseAsync,
        P.WorkItem.RequestOneofCase.ActivityRequest =>
            rpc.AbandonTaskActivityWorkItemAsync(new() { CompletionToken = lease.Token }, call).ResponseAsync,
        _ => (Task)rpc.AbandonTaskEntityWorkItemAsync(new() { CompletionToken = lease.Token }, call).ResponseAsync,
    });

    /// <summary>
    /// Repeats an answer until the server has confirmed it. A repetition changes nothing (R3.54). Returns false if the
    /// server will never accept the answer, or if the worker has stopped.
    /// </summary>
    private async Task<bool> SendAsync(Lease lease, Func<Rpc, CallOptions, Task> send)
    {
        var backoff = new Backoff();
        for (int attempt = 1; ; attempt++)
        {
            try
            {
                await send(Server.Rpc, Server.Attempt(CancellationToken.None)).ConfigureAwait(false);
                return true;
            }
            catch (ObjectDisposedException)
            {
                Logger.LostAnswer(lease.InstanceId, "The service has been disposed.");
                return false;
            }
            catch (RpcException error)
            {
                // A token may be renewed, a role restored, and a full disk freed.
                bool canSucceed = Server.IsTransient(error)
                    || error.StatusCode is StatusCode.Unauthenticated or StatusCode.PermissionDenied or StatusCode.ResourceExhausted;
                if (!canSucceed || stopped.IsCancellationRequested)
                {
                    Logger.LostAnswer(lease.InstanceId, Server.Describe(error));
                    return false;
                }

                // A change of the leader needs a few attempts, and no message.
                if (attempt == 8)
                {
                    Logger.RepeatingAnswer(lease.InstanceId, Server.Describe(error));
                }
            }

            await backoff.WaitAsync(stopped.Token).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }
    }

    private void Forget(Lease lease)
    {
        lock (held)
        {
            held.TryRemove(lease, out _);
        }

        // A leader that gets the list after the answer would leave the item with this worker for ever.
        if (lease is { IsListed: true, IsHandedBack: true })
        {
            stream.RenewSoon();
        }

        if (draining.IsCancellationRequested && receiving.IsCompleted && held.IsEmpty)
        {
            drained.TrySetResult();
        }
    }
}
