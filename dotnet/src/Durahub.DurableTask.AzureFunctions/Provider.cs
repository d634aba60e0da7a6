using DurableTask.Core;
using DurableTask.Core.History;
using DurableTask.Core.Query;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Newtonsoft.Json;
using Newtonsoft.Json.Linq;
using CoreEntityId = DurableTask.Core.Entities.EntityId;

namespace Durahub.DurableTask.AzureFunctions;

/// <summary>What Durable Functions needs beyond the interfaces of DTFx.</summary>
internal sealed class Provider(DurahubOrchestrationService service, DurahubOptions options, string connectionName, bool filtersWork)
    : DurabilityProvider(ProviderFactory.ProviderName, service, service, connectionName)
{
    public DurahubOrchestrationService Service { get; } = service;

    public string? TaskHub => options.TaskHub;

    /// <summary>With filters, an activity that this app lacks goes to another app.</summary>
    public override bool AllowsExternalActivityScheduling => filtersWork;

    public override bool GuaranteesOrderedDelivery => true;

    /// <summary>
    /// The server deletes an entity without a state anyway. With true, the extension forgets that it has suspended such an
    /// entity, and a stopping host continues it as new without end.
    /// </summary>
    public override bool SupportsImplicitEntityDeletion => false;

    public override bool SupportsPollFreeWait => true;

    public override bool CheckStatusBeforeRaiseEvent => true;

    // These two values decide how a long timer appears in the history, so they must never change. With an interval other
    // than zero, Python overflows while it compares a timer with the maximum.
    public override TimeSpan MaximumDelayTime { get; set; } = TimeSpan.MaxValue;

    public override TimeSpan LongRunningTimerIntervalLength { get; set; } = TimeSpan.Zero;

    /// <summary>The extension logs this value, so it has no secrets.</summary>
    public override JObject ConfigurationJson => new()
    {
        ["type"] = ProviderFactory.ProviderName,
        ["connectionStringName"] = ConnectionName,
        ["server"] = Service.ToString(),
        ["drainTimeout"] = options.DrainTimeout,
        ["retryTimeout"] = options.RetryTimeout,
        ["workItemFilteringEnabled"] = filtersWork,
    };

    public override void SetUseSeparateQueueForEntityWorkItems(bool newValue) => Service.IsClassic = !newValue;

    /// <summary>Replaces an orchestration in one call. Without a list of statuses, the extension wants to replace any.</summary>
    public override Task CreateTaskOrchestrationAsync(
        TaskMessage creationMessage, OrchestrationStatus[]? dedupeStatuses, CancellationToken cancellationToken) =>
        Service.StartInstanceAsync(creationMessage, DurahubOrchestrationService.ReusePolicy(dedupeStatuses ?? []), cancellationToken);

    public override Task RewindAsync(string instanceId, string reason) => Service.RewindAsync(instanceId, reason);

    public override async Task<IList<OrchestrationState>> GetOrchestrationStateWithInputsAsync(string instanceId, bool showInput = true)
    {
        IList<OrchestrationState> states = await Service.GetOrchestrationStateAsync(instanceId, allExecutions: false).ConfigureAwait(false);
        return [.. states.Select(it => WithInput(it, showInput))];
    }

    public override async Task<OrchestrationStatusQueryResult> GetOrchestrationStateWithPagination(
        OrchestrationStatusQueryCondition condition, CancellationToken cancellationToken)
    {
        var query = new OrchestrationQuery
        {
            RuntimeStatus = condition.RuntimeStatus?.Select(it => (OrchestrationStatus)it).ToList(),
            CreatedTimeFrom = condition.CreatedTimeFrom,
            CreatedTimeTo = condition.CreatedTimeTo,
            InstanceIdPrefix = condition.InstanceIdPrefix,
            PageSize = condition.PageSize,
            ContinuationToken = condition.ContinuationToken,
        };
        OrchestrationQueryResult page = await Service.GetOrchestrationWithQueryAsync(query, cancellationToken).ConfigureAwait(false);
        return new OrchestrationStatusQueryResult
        {
            // The extension casts this to a list.
            DurableOrchestrationState = page.OrchestrationState
                .Select(it => ProviderUtils.ConvertOrchestrationStateToStatus(WithInput(it, condition.ShowInput)))
                .ToList(),
            ContinuationToken = page.ContinuationToken,
        };
    }

    public override async Task<PurgeHistoryResult> PurgeInstanceHistoryByInstanceId(string instanceId) =>
        new((await Service.PurgeInstanceStateAsync(instanceId).ConfigureAwait(false)).DeletedInstanceCount);

    public override async Task<int> PurgeHistoryByFilters(
        DateTime createdTimeFrom, DateTime? createdTimeTo, IEnumerable<OrchestrationStatus> runtimeStatus)
    {
        var filter = new PurgeInstanceFilter(createdTimeFrom, createdTimeTo, runtimeStatus);
        return (await Service.PurgeInstanceStateAsync(filter).ConfigureAwait(false)).DeletedInstanceCount;
    }

    public override async Task<string?> RetrieveSerializedEntityState(EntityId entityId, JsonSerializerSettings serializierSettings)
    {
        var id = new CoreEntityId(entityId.EntityName, entityId.EntityKey);
        return (await Service.EntityBackendQueries.GetEntityAsync(id, includeState: true).ConfigureAwait(false))?.SerializedState;
    }

    public override async Task<IAsyncEnumerable<HistoryEvent>> StreamOrchestrationHistoryAsync(
        string instanceId, CancellationToken cancellationToken) =>
        Enumerate(await Service.GetHistoryAsync(instanceId, cancellationToken).ConfigureAwait(false));

    /// <summary>The extension hides only the input. The flag of the protocol would hide the output too (R2.80).</summary>
    private static OrchestrationState WithInput(OrchestrationState state, bool showInput)
    {
        state.Input = showInput ? state.Input : null;
        return state;
    }

    private static async IAsyncEnumerable<HistoryEvent> Enumerate(IEnumerable<HistoryEvent> events)
    {
        foreach (HistoryEvent item in events)
        {
            yield return item;
        }
    }
}
