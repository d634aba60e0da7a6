using DurableTask.Core;
using DurableTask.Core.History;
using Durahub.DurableTask.Connection;
using Durahub.DurableTask.Conversion;
using Grpc.Core;

namespace Durahub.DurableTask;

// The calls that start and change instances.
public sealed partial class DurahubOrchestrationService : IOrchestrationServiceClient
{
    private static readonly OrchestrationStatus[] VisibleStatuses =
    [
        OrchestrationStatus.Pending, OrchestrationStatus.Running, OrchestrationStatus.Suspended,
        OrchestrationStatus.Completed, OrchestrationStatus.Failed, OrchestrationStatus.Terminated,
    ];

    /// <summary>Starts an orchestration again, with its name, version, input and tags.</summary>
    /// <param name="instanceId">The id of the orchestration.</param>
    /// <param name="withNewInstanceId">Whether the new run gets another id. Otherwise it replaces the ended one.</param>
    /// <param name="cancellationToken">Ends the call.</param>
    /// <returns>The id of the new run.</returns>
    /// <exception cref="ArgumentException">The orchestration does not exist.</exception>
    /// <exception cref="InvalidOperationException">The orchestration would be replaced, but has not ended.</exception>
    public async Task<string> RestartAsync(string instanceId, bool withNewInstanceId = false, CancellationToken cancellationToken = default)
    {
        var request = new P.RestartInstanceRequest { InstanceId = instanceId, RestartWithNewInstanceId = withNewInstanceId };
        P.RestartInstanceResponse response = await server.CallAsync(
            Repeat.IfNotExecuted, call => server.Rpc.RestartInstanceAsync(request, call).ResponseAsync, cancellationToken).ConfigureAwait(false);
        return response.InstanceId;
    }

    /// <summary>Continues a failed orchestration. Its failed steps run again, and the other results stay.</summary>
    /// <param name="instanceId">The id of the orchestration.</param>
    /// <param name="reason">A text for the history.</param>
    /// <param name="cancellationToken">Ends the call.</param>
    /// <returns>A task that completes when the orchestration is running again.</returns>
    /// <exception cref="ArgumentException">The orchestration does not exist.</exception>
    /// <exception cref="InvalidOperationException">The orchestration cannot be rewound. The message says why.</exception>
    public Task RewindAsync(string instanceId, string? reason = null, CancellationToken cancellationToken = default) =>
        server.CallAsync(
            Repeat.IfNotExecuted,
            call => server.Rpc.RewindInstanceAsync(new() { InstanceId = instanceId, Reason = reason, RepeatFailed = true }, call).ResponseAsync,
            cancellationToken);

    /// <inheritdoc/>
    public Task CreateTaskOrchestrationAsync(TaskMessage creationMessage) =>
        StartInstanceAsync(creationMessage, null, CancellationToken.None);

    /// <inheritdoc/>
    public Task CreateTaskOrchestrationAsync(TaskMessage creationMessage, OrchestrationStatus[]? dedupeStatuses) =>
        StartInstanceAsync(creationMessage, dedupeStatuses is null ? null : ForAnyList(ReusePolicy(dedupeStatuses)), CancellationToken.None);

    /// <summary>Sends an event, a signal, or a command. A message for an orchestration that does not exist is dropped.</summary>
    /// <inheritdoc/>
    public Task SendTaskOrchestrationMessageAsync(TaskMessage message)
    {
        ArgumentNullException.ThrowIfNull(message);
        string id = message.OrchestrationInstance.InstanceId;
        return (AppFormat?.ReadMessage(message) ?? message).Event switch
        {
            EventRaisedEvent raised when EntityMessages.IsEntity(id) => SignalAsync(id, raised),
            EventRaisedEvent raised => DeliverAsync(message, Repeat.WithKey, call =>
                server.Rpc.RaiseEventAsync(new() { InstanceId = id, Name = raised.Name, Input = raised.Input }, call).ResponseAsync),
            ExecutionSuspendedEvent suspended => DeliverAsync(message, Repeat.WithCallKey, call =>
                server.Rpc.SuspendInstanceAsync(new() { InstanceId = id, Reason = suspended.Reason }, call).ResponseAsync),
            ExecutionResumedEvent resumed => DeliverAsync(message, Repeat.WithCallKey, call =>
                server.Rpc.ResumeInstanceAsync(new() { InstanceId = id, Reason = resumed.Reason }, call).ResponseAsync),
            ExecutionTerminatedEvent terminated => ForceTerminateTaskOrchestrationAsync(id, terminated.Input),
            ExecutionRewoundEvent rewound => RewindAsync(id, rewound.Reason),
            ExecutionStartedEvent => CreateTaskOrchestrationAsync(message),
            _ => throw new NotSupportedException($"A client cannot send the event {message.Event.EventType} to Durahub."),
        };
    }

    /// <summary>Sends the messages one after the other. After an error, the earlier ones have been sent.</summary>
    /// <inheritdoc/>
    public async Task SendTaskOrchestrationMessageBatchAsync(params TaskMessage[] messages)
    {
        ArgumentNullException.ThrowIfNull(messages);
        foreach (TaskMessage message in messages)
        {
            await SendTaskOrchestrationMessageAsync(message).ConfigureAwait(false);
        }
    }

    /// <summary>Terminates an orchestration. Its children keep running.</summary>
    /// <inheritdoc/>
    public Task ForceTerminateTaskOrchestrationAsync(string instanceId, string? reason) => server.CallAsync(
        Repeat.WithCallKey,
        call => server.Rpc.TerminateInstanceAsync(new() { InstanceId = instanceId, Output = reason }, call).ResponseAsync,
        CancellationToken.None);

    /// <summary>Without a policy, the start replaces only an orchestration that has ended.</summary>
    internal Task StartInstanceAsync(TaskMessage message, P.OrchestrationIdReusePolicy? policy, CancellationToken cancellation)
    {
        ArgumentNullException.ThrowIfNull(message);
        var started = (ExecutionStartedEvent)message.Event;
        var request = new P.CreateInstanceRequest
        {
            InstanceId = message.OrchestrationInstance.InstanceId,

            // The server recognizes a repeated start by this id (R10.6).
            ExecutionId = message.OrchestrationInstance.ExecutionId is { Length: > 0 } id ? id : Guid.NewGuid().ToString("N"),
            Name = started.Name ?? "",
            Version = started.Version,
            Input = started.Input,
            ScheduledStartTimestamp = started.ScheduledStartTime?.ToProto(),
            Tags = { started.Tags.ToProto() },
            ParentTraceContext = started.ParentTraceContext.ToProto(),
            OrchestrationIdReusePolicy = policy,
        };
        return server.CallAsync(Repeat.WithCallKey, call => server.Rpc.StartInstanceAsync(request, call).ResponseAsync, cancellation);
    }

    /// <summary>The lists of older programs lack the status Suspended. So a list with Running also protects a suspended instance.</summary>
    internal static P.OrchestrationIdReusePolicy ReusePolicy(OrchestrationStatus[] dedupeStatuses)
    {
        IEnumerable<OrchestrationStatus> replaceable = VisibleStatuses
            .Except(dedupeStatuses)
            .Where(it => it != OrchestrationStatus.Suspended || !dedupeStatuses.Contains(OrchestrationStatus.Running));
        return new() { ReplaceableStatus = { replaceable.Select(it => it.ToProto()) } };
    }

    /// <summary>
    /// DTFx allows a list that protects a terminated instance but no running one. The server accepts this only in the older
    /// form of a policy, whose reserved field 2 has the value 2 (R2.19, R2.21).
    /// </summary>
    private static P.OrchestrationIdReusePolicy ForAnyList(P.OrchestrationIdReusePolicy policy)
    {
        policy.MergeFrom(P.OrchestrationIdReusePolicy.Parser.ParseFrom(new byte[] { 2 << 3, 2 }));
        return policy;
    }

    private Task SignalAsync(string id, EventRaisedEvent raised)
    {
        P.EntityOperationSignaledEvent signal = EntityMessages.ToProto(id, raised)?.EntityOperationSignaled
            ?? throw new NotSupportedException($"{id} is the id of an entity, and a client can send only signals to it.");
        var request = new P.SignalEntityRequest
        {
            InstanceId = id,
            RequestId = signal.RequestId,
            Name = signal.Operation,
            Input = signal.Input,
            ScheduledTime = signal.ScheduledTime,

            // The server accepts an empty name only with a note (R10.2).
            Note = signal is { Operation: "", Note: "" } ? "{}" : signal.Note,
        };

        // The server recognizes a repeated signal by its request id, but only for 150 seconds (R5.14).
        Repeat repeat = options.RetryTimeout <= TimeSpan.FromMinutes(1) ? Repeat.Always : Repeat.WithCallKey;
        return server.CallAsync(repeat, call => server.Rpc.SignalEntityAsync(request, call).ResponseAsync, CancellationToken.None);
    }

    private async Task DeliverAsync<T>(TaskMessage message, Repeat repeat, Func<CallOptions, Task<T>> send)
    {
        try
        {
            await server.CallAsync(repeat, send, CancellationToken.None).ConfigureAwait(false);
        }
        catch (ArgumentException error) when (error.InnerException is RpcException refusal)
        {
            // Durable Functions takes an ArgumentException for a missing instance, and may then report success.
            if (!refusal.IsMissingInstance())
            {
                throw new DurahubException(server.Describe(refusal), refusal);
            }

            logger.DroppedMessage(message.Event.EventType.ToString(), message.OrchestrationInstance.InstanceId);
        }
    }
}
