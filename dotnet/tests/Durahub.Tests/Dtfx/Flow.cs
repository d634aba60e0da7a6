using DurableTask.Core;
using DurableTask.Core.Entities;
using DurableTask.Core.Entities.OperationFormat;
using Newtonsoft.Json;

namespace Durahub.Tests.Dtfx;

/// <summary>An orchestration that is written as a lambda. It has the helpers for events and entities that DTFx lacks.</summary>
public sealed class Flow(Func<Flow, Task<object?>> body) : TaskOrchestration<object?, int, string, string?>
{
    private readonly Dictionary<string, TaskCompletionSource<string>> events = [];
    private OrchestrationEntityContext? entities;
    private int lastRequest;

    public OrchestrationContext Context { get; private set; } = null!;

    public int Input { get; private set; }

    public string? Status { get; set; }

    public string Id => Context.OrchestrationInstance.InstanceId;

    private OrchestrationEntityContext Entities => entities ??= new(Id, Context.OrchestrationInstance.ExecutionId, Context);

    public override async Task<object?> RunTask(OrchestrationContext context, int input)
    {
        (Context, Input) = (context, input);
        return await body(this);
    }

    public override string? OnGetStatus() => Status;

    public override void RaiseEvent(OrchestrationContext context, string name, string input) => Event(name).TrySetResult(input);

    public Task<T> CallAsync<T>(string activity, object? input = null) => Context.ScheduleTask<T>(activity, "", input);

    /// <summary>Returns the JSON of the first event with this name.</summary>
    public Task<string> EventAsync(string name) => Event(name).Task;

    public void Signal(EntityId entity, string operation, object? input, DateTime? due = null) =>
        Send(Entities.EmitRequestMessage(Instance(entity), operation, true, NewId(), due is { } time ? (time, time) : null, Json(input)));

    public async Task<OperationResult> CallEntityAsync(EntityId entity, string operation, object? input = null)
    {
        Guid id = NewId();
        Assert.True(Entities.ValidateOperationTransition(entity.ToString(), oneWay: false, out _));
        Send(Entities.EmitRequestMessage(Instance(entity), operation, false, id, null, Json(input)));
        OperationResult result = Entities.DeserializeEntityResponseEvent(await EventAsync(id.ToString()));
        Entities.RecoverLockAfterCall(entity.ToString());
        return result;
    }

    public async Task LockAsync(params EntityId[] locked)
    {
        Guid id = NewId();
        Send(Entities.EmitAcquireMessage(id, locked));
        Entities.CompleteAcquire(Entities.DeserializeEntityResponseEvent(await EventAsync(id.ToString())), id);
    }

    public void Unlock() => Entities.EmitLockReleaseMessages().ToList().ForEach(Send);

    private static OrchestrationInstance Instance(EntityId entity) => new() { InstanceId = entity.ToString() };

    private static string? Json(object? value) => value is null ? null : JsonConvert.SerializeObject(value);

    /// <summary>Like the ids of Microsoft's libraries, this one depends on the time of the turn.</summary>
    private Guid NewId() => new(++lastRequest, 0, 0, BitConverter.GetBytes(Context.CurrentUtcDateTime.Ticks));

    private void Send(EntityMessageEvent message) => Context.SendEvent(message.TargetInstance, message.EventName, message.AsRawInput());

    private TaskCompletionSource<string> Event(string name) => events.TryGetValue(name, out var known) ? known : events[name] = new();
}
