using DurableTask.Core;
using DurableTask.Core.History;
using DurableTask.Core.Query;
using Durahub.DurableTask.Connection;
using Durahub.DurableTask.Conversion;
using Google.Protobuf.WellKnownTypes;
using Grpc.Core;

namespace Durahub.DurableTask;

// The calls that read and purge instances. The server has only the current generation, so they ignore execution ids.
public sealed partial class DurahubOrchestrationService : IOrchestrationServiceQueryClient, IOrchestrationServicePurgeClient
{
    /// <summary>The largest number of ids in one purge (R2.88).</summary>
    private const int PurgeBatchSize = 500;

    /// <summary>Returns the state of the current generation, or null if the orchestration does not exist.</summary>
    /// <inheritdoc/>
    public Task<OrchestrationState?> GetOrchestrationStateAsync(string instanceId, string? executionId) =>
        ReadStateAsync(instanceId, CancellationToken.None);

    /// <summary>Returns the state of the current generation. The list is empty if the orchestration does not exist.</summary>
    /// <inheritdoc/>
    public async Task<IList<OrchestrationState>> GetOrchestrationStateAsync(string instanceId, bool allExecutions) =>
        await ReadStateAsync(instanceId, CancellationToken.None).ConfigureAwait(false) is { } state ? [state] : [];

    /// <summary>
    /// Waits until an orchestration has ended, also across continue-as-new and outages. Returns null after the timeout.
    /// </summary>
    /// <inheritdoc/>
    public async Task<OrchestrationState?> WaitForOrchestrationAsync(
        string instanceId, string? executionId, TimeSpan timeout, CancellationToken cancellationToken)
    {
        // A wrong endpoint should give an error, and not look like a slow orchestration.
        await server.EnsureGreetedAsync(cancellationToken).ConfigureAwait(false);
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        if (timeout != Timeout.InfiniteTimeSpan && timeout.TotalMilliseconds < int.MaxValue)
        {
            limit.CancelAfter(timeout > TimeSpan.Zero ? timeout : TimeSpan.Zero);
        }

        // A short timeout can pass before the answer arrives, although the orchestration has ended long ago.
        if (timeout != Timeout.InfiniteTimeSpan && timeout < TimeSpan.FromSeconds(1)
            && await ReadStateAsync(instanceId, cancellationToken).ConfigureAwait(false) is { CompletedTime.Ticks: > 0 } ended)
        {
            return ended;
        }

        OrchestrationState? state = await WaitForEndAsync(instanceId, limit.Token).ConfigureAwait(false);
        cancellationToken.ThrowIfCancellationRequested();
        return state;
    }

    /// <summary>Returns the events of the current generation. The list is empty if the orchestration does not exist.</summary>
    /// <param name="instanceId">The id of the orchestration.</param>
    /// <param name="cancellationToken">Ends the call.</param>
    /// <returns>The events, the oldest first.</returns>
    public async Task<IReadOnlyList<HistoryEvent>> GetHistoryAsync(string instanceId, CancellationToken cancellationToken = default)
    {
        List<P.HistoryEvent> events = await server.ReadHistoryAsync(new() { InstanceId = instanceId }, cancellationToken).ConfigureAwait(false);
        OrchestrationInstance instance = events.Find(it => it.ExecutionStarted is not null)?.ExecutionStarted.OrchestrationInstance.ToCore()
            ?? new OrchestrationInstance { InstanceId = instanceId };
        return events.ConvertAll(it => it.ToPlayed(instance, IsClassic));
    }

    /// <summary>Returns the events of the current generation as a JSON array.</summary>
    /// <inheritdoc/>
    public async Task<string> GetOrchestrationHistoryAsync(string instanceId, string? executionId) =>
        Json.Serialize(await GetHistoryAsync(instanceId).ConfigureAwait(false));

    /// <summary>Returns one page of orchestrations. It never contains entities.</summary>
    /// <inheritdoc/>
    public async Task<OrchestrationQueryResult> GetOrchestrationWithQueryAsync(OrchestrationQuery query, CancellationToken cancellationToken)
    {
        ArgumentNullException.ThrowIfNull(query);
        var request = new P.InstanceQuery
        {
            RuntimeStatus = { query.RuntimeStatus?.Select(it => it.ToProto()) ?? [] },
            CreatedTimeFrom = query.CreatedTimeFrom.ToBound(),
            CreatedTimeTo = query.CreatedTimeTo.ToBound(),
            InstanceIdPrefix = query.InstanceIdPrefix,
            FetchInputsAndOutputs = query.FetchInputsAndOutputs,
            MaxInstanceCount = query.PageSize,
            ContinuationToken = query.ContinuationToken,
        };
        P.QueryInstancesResponse page = await server.CallAsync(
            Repeat.Always, call => server.Rpc.QueryInstancesAsync(new() { Query = request }, call).ResponseAsync, cancellationToken).ConfigureAwait(false);
        return new OrchestrationQueryResult([.. page.OrchestrationState.Select(it => it.ToCore())], page.ContinuationToken);
    }

    /// <summary>Deletes an orchestration that has ended, or the state of an entity. It waits for an accepted termination.</summary>
    /// <inheritdoc/>
    public Task<PurgeResult> PurgeInstanceStateAsync(string instanceId) => server.CallAsync(
        Repeat.WithCallKey, call => PurgeAsync(new() { InstanceId = instanceId, WaitsForTermination = true }, call), CancellationToken.None);

    /// <summary>Deletes the orchestrations that match the filter and have ended.</summary>
    /// <inheritdoc/>
    public Task<PurgeResult> PurgeInstanceStateAsync(PurgeInstanceFilter purgeInstanceFilter)
    {
        ArgumentNullException.ThrowIfNull(purgeInstanceFilter);
        var filter = new P.PurgeInstanceFilter
        {
            // A bound at either extreme is sent too. Without it, a filter that matches nothing would delete everything.
            CreatedTimeFrom = purgeInstanceFilter.CreatedTimeFrom.ToProto(),
            CreatedTimeTo = purgeInstanceFilter.CreatedTimeTo?.ToProto(),
            RuntimeStatus = { purgeInstanceFilter.RuntimeStatus?.Select(it => it.ToProto()) ?? [] },
            Timeout = purgeInstanceFilter.Timeout is { } timeout && timeout != Timeout.InfiniteTimeSpan && timeout.TotalDays < 365
                ? Duration.FromTimeSpan(timeout)
                : null,
        };
        return server.CallAsync(Repeat.Always, async _ =>
        {
            Timestamp begin = DateTime.UtcNow.ToProto();
            try
            {
                // A purge by filter can take any time, so it gets no deadline.
                return await PurgeAsync(new() { PurgeInstanceFilter = filter }, default).ConfigureAwait(false);
            }
            catch (RpcException error) when (Server.IsTransient(error) && !Server.IsNotExecuted(error))
            {
                // The repetition must not delete a run that has started meanwhile.
                filter.CreatedTimeTo = filter.CreatedTimeTo is { } bound && bound < begin ? bound : begin;
                throw;
            }
        }, CancellationToken.None);
    }

    /// <summary>Deletes the orchestrations that have ended, and whose chosen time is before the threshold.</summary>
    /// <inheritdoc/>
    public async Task PurgeOrchestrationHistoryAsync(DateTime thresholdDateTimeUtc, OrchestrationStateTimeRangeFilterType timeRangeFilterType)
    {
        if (timeRangeFilterType == OrchestrationStateTimeRangeFilterType.OrchestrationCreatedTimeFilter)
        {
            await PurgeInstanceStateAsync(new PurgeInstanceFilter(DateTime.MinValue, thresholdDateTimeUtc, null)).ConfigureAwait(false);
            return;
        }

        // The end is also the last update of an orchestration (R2.29).
        var request = new P.ListInstanceIdsRequest { CompletedTimeTo = thresholdDateTimeUtc.ToProto(), PageSize = PurgeBatchSize };
        do
        {
            // A repetition lists the ids again, because one of them may have a later run by then.
            request.LastInstanceKey = await server.CallAsync(Repeat.Always, async call =>
            {
                P.ListInstanceIdsResponse page = await server.Rpc.ListInstanceIdsAsync(request, call).ConfigureAwait(false);
                if (page.InstanceIds.Count > 0)
                {
                    await PurgeAsync(new() { InstanceBatch = new() { InstanceIds = { page.InstanceIds } } }, call).ConfigureAwait(false);
                }

                return page.LastInstanceKey;
            }, CancellationToken.None).ConfigureAwait(false);
        }
        while (!string.IsNullOrEmpty(request.LastInstanceKey));
    }

    private async Task<OrchestrationState?> ReadStateAsync(string instanceId, CancellationToken cancellation)
    {
        var request = new P.GetInstanceRequest { InstanceId = instanceId, GetInputsAndOutputs = true };
        P.GetInstanceResponse response = await server.CallAsync(
            Repeat.Always, call => server.Rpc.GetInstanceAsync(request, call).ResponseAsync, cancellation).ConfigureAwait(false);
        return response.OrchestrationState?.ToCore();
    }

    /// <summary>Returns null after the cancellation.</summary>
    private async Task<OrchestrationState?> WaitForEndAsync(string instanceId, CancellationToken cancellation)
    {
        var request = new P.GetInstanceRequest { InstanceId = instanceId, GetInputsAndOutputs = true };
        var backoff = new Backoff();
        while (!cancellation.IsCancellationRequested)
        {
            try
            {
                P.GetInstanceResponse response =
                    await server.Rpc.WaitForInstanceCompletionAsync(request, cancellationToken: cancellation).ConfigureAwait(false);
                if (response.Exists)
                {
                    return response.OrchestrationState.ToCore();
                }
            }
            catch (RpcException error)
            {
                // The orchestration may still be started, for example by an entity.
                if (!Server.IsTransient(error) && !error.IsMissingInstance())
                {
                    throw server.ToException(error);
                }
            }

            await backoff.WaitAsync(cancellation).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }

        return null;
    }

    private async Task<PurgeResult> PurgeAsync(P.PurgeInstancesRequest request, CallOptions call)
    {
        P.PurgeInstancesResponse response = await server.Rpc.PurgeInstancesAsync(request, call).ConfigureAwait(false);
        return new PurgeResult(response.DeletedInstanceCount, response.IsComplete);
    }
}
