using DurableTask.Core.Entities;
using Durahub.DurableTask.Connection;
using Durahub.DurableTask.Conversion;

namespace Durahub.DurableTask;

/// <summary>Reads entities.</summary>
internal sealed class EntityQueries(Server server) : EntityBackendQueries
{
    /// <summary>An entity without a state does not exist, even with <paramref name="includeStateless"/> (R2.101).</summary>
    /// <inheritdoc/>
    public override async Task<EntityMetadata?> GetEntityAsync(
        EntityId id, bool includeState = false, bool includeStateless = false, CancellationToken cancellation = default)
    {
        var request = new P.GetEntityRequest { InstanceId = id.ToString(), IncludeState = includeState };
        P.GetEntityResponse response = await server.CallAsync(
            Repeat.Always, call => server.Rpc.GetEntityAsync(request, call).ResponseAsync, cancellation).ConfigureAwait(false);
        return response.Exists ? ToCore(response.Entity) : null;
    }

    public override async Task<EntityQueryResult> QueryEntitiesAsync(EntityQuery query, CancellationToken cancellation)
    {
        var request = new P.EntityQuery
        {
            InstanceIdStartsWith = query.InstanceIdStartsWith,
            LastModifiedFrom = query.LastModifiedFrom.ToBound(),
            LastModifiedTo = query.LastModifiedTo.ToBound(),
            IncludeState = query.IncludeState,
            IncludeTransient = query.IncludeTransient,
            PageSize = query.PageSize,
            ContinuationToken = query.ContinuationToken,
        };
        P.QueryEntitiesResponse page = await server.CallAsync(
            Repeat.Always, call => server.Rpc.QueryEntitiesAsync(new() { Query = request }, call).ResponseAsync, cancellation).ConfigureAwait(false);
        return new EntityQueryResult { Results = [.. page.Entities.Select(ToCore)], ContinuationToken = page.ContinuationToken };
    }

    public override async Task<CleanEntityStorageResult> CleanEntityStorageAsync(
        CleanEntityStorageRequest request = default, CancellationToken cancellation = default)
    {
        var clean = new P.CleanEntityStorageRequest
        {
            RemoveEmptyEntities = request.RemoveEmptyEntities,
            ReleaseOrphanedLocks = request.ReleaseOrphanedLocks,
            ContinuationToken = request.ContinuationToken,
        };
        P.CleanEntityStorageResponse response = await server.CallAsync(
            Repeat.Always, call => server.Rpc.CleanEntityStorageAsync(clean, call).ResponseAsync, cancellation).ConfigureAwait(false);
        return new CleanEntityStorageResult
        {
            EmptyEntitiesRemoved = response.EmptyEntitiesRemoved,
            OrphanedLocksReleased = response.OrphanedLocksReleased,
            ContinuationToken = response.ContinuationToken,
        };
    }

    private static EntityMetadata ToCore(P.EntityMetadata entity) => new()
    {
        EntityId = EntityId.FromString(entity.InstanceId),
        LastModifiedTime = entity.LastModifiedTime.ToDateTime(),
        BacklogQueueSize = entity.BacklogQueueSize,
        LockedBy = entity.LockedBy,
        SerializedState = entity.SerializedState,
    };
}
