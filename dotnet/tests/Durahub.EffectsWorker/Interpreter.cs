using System.Security.Cryptography;
using System.Text;
using DurableTask.Core;
using DurableTask.Core.Entities;
using DurableTask.Core.Entities.OperationFormat;
using DurableTask.Core.Exceptions;
using Newtonsoft.Json.Linq;

namespace Durahub.EffectsWorker;

/// <summary>The orchestration that executes a list of statements.</summary>
internal sealed class Interpreter(World world) : TaskOrchestration<int?, JObject>
{
    private readonly Dictionary<string, TaskCompletionSource<string>> events = [];
    private OrchestrationContext context = null!;
    private OrchestrationEntityContext entities = null!;
    private JObject data = null!;
    private int lastRequest;
    private int? result;
    private bool throws;

    private EntityId Account => new("account", (string)data["case"]!);

    public override void RaiseEvent(OrchestrationContext context, string name, string input) => Event(name).TrySetResult(input);

    public override async Task<int?> RunTask(OrchestrationContext context, JObject input)
    {
        OrchestrationInstance instance = context.OrchestrationInstance;
        (this.context, data, entities) = (context, input, new(instance.InstanceId, instance.ExecutionId, context));
        if (data.ContainsKey("cause"))
        {
            return await context.CreateTimer(context.CurrentUtcDateTime.AddMilliseconds(50), 0);
        }

        if ((string?)data["case"] is null)
        {
            await Event("never").Task;
        }

        JObject state = world.Read(data);
        Thread.Sleep((bool)state["isSlow"]! ? 150 : 0);
        JToken[] statements = [.. data["statements"]!];
        for (int index = 0; index < statements.Length; index++)
        {
            if (index == (int)state["insertsAt"]!)
            {
                await BeginAsync(JObject.Parse("{kind: 'activity', name: 'wrong', attempts: 1, pause: 1, time: 0}"));
            }

            if ((string?)statements[index]["kind"] == "continue")
            {
                context.ContinueAsNew(With(data, "statements", new JArray(statements[(index + 1)..])));
                return null;
            }

            throws = index == (int)state["throwsAt"]!;
            await ExecuteAsync((string)statements[index]["kind"]!, [.. statements[index]["calls"]!], (int?)statements[index]["time"] ?? 0);
        }

        if ((string?)data["tells"] is { } parent)
        {
            context.SendEvent(new OrchestrationInstance { InstanceId = parent }, $"from-{data["name"]}", result);
        }

        return result;
    }

    private static JObject With(JToken value, string key, JToken? added) => new((JObject)value) { [key] = added };

    private async Task ExecuteAsync(string kind, JToken[] calls, int time)
    {
        Task Timer() => context.CreateTimer(context.CurrentUtcDateTime.AddMilliseconds(time), true);
        switch (kind)
        {
            case "all":
                result = (await Begun(Task.WhenAll(calls.Select(BeginAsync))))[0];
                break;
            case "fallback" or "compensate" or "reword":
                try
                {
                    await Begun(BeginAsync(calls[0]));
                }
                catch (OrchestrationException) when (kind == "reword")
                {
                    throw new InvalidDataException("The order could not be paid.");
                }
                catch (OrchestrationException)
                {
                    await BeginAsync(calls[1]);
                    if (kind == "compensate")
                    {
                        throw;
                    }
                }

                break;
            case "deadline":
                await Begun(Task.WhenAny(Timer(), BeginAsync(calls[0])));
                break;
            case "timer":
                await Begun(Timer());
                break;
            case "event":
                await Event($"go-{calls[0]["name"]}").Task;
                await Begun(BeginAsync(calls[0]));
                break;
            case "quote":
                int? returned = await Begun(BeginAsync(With(calls[0], "tells", context.OrchestrationInstance.InstanceId)));
                string sent = await Event($"from-{calls[0]["name"]}").Task;
                await BeginAsync(With(calls[1], "quote", $"{sent} {returned}"));
                break;
            case "signal":
                Begun(Request(With(calls[0], "case", data["case"]), isSignal: true));
                break;
            case "lock":
                await LockedAsync(calls);
                break;
        }
    }

    /// <summary>New code can throw between the beginning of a step and the wait for it.</summary>
    private T Begun<T>(T step) => throws ? throw new KeyNotFoundException("currency") : step;

    private Task<int?> BeginAsync(JToken call)
    {
        (string name, int attempts, JObject input) = ((string)call["name"]!, (int)call["attempts"]!, With(call, "case", data["case"]));
        RetryOptions Retry() => new(TimeSpan.FromMilliseconds((int)call["pause"]!), attempts);
        return ((string?)call["kind"], attempts) switch
        {
            ("entity", _) => CallAccountAsync(input),
            ("child", 1) => context.CreateSubOrchestrationInstance<int?>(name, "", (string?)call["id"], input),
            ("child", _) => context.CreateSubOrchestrationInstanceWithRetry<int?>(name, "", (string?)call["id"], Retry(), input),
            (_, 1) => context.ScheduleTask<int?>(name, "", [input]),
            _ => context.ScheduleWithRetry<int?>(name, "", Retry(), [input]),
        };
    }

    private async Task<int?> CallAccountAsync(JObject call)
    {
        entities.ValidateOperationTransition(Account.ToString(), oneWay: false, out _);
        await Event(Request(call, isSignal: false).ToString()).Task;
        entities.RecoverLockAfterCall(Account.ToString());
        return null;
    }

    private async Task LockedAsync(JToken[] calls)
    {
        Guid id = NewId();
        Send(entities.EmitAcquireMessage(id, [Account, new EntityId("account", $"{Account.Key}-other")]));
        OperationResult grant = entities.DeserializeEntityResponseEvent(await Begun(Event(id.ToString()).Task));
        entities.CompleteAcquire(grant, id);
        try
        {
            foreach (JToken call in calls)
            {
                await BeginAsync(call);
            }
        }
        finally
        {
            entities.EmitLockReleaseMessages().ToList().ForEach(Send);
        }
    }

    private Guid Request(JObject call, bool isSignal)
    {
        (Guid id, var target) = (NewId(), new OrchestrationInstance { InstanceId = Account.ToString() });
        Send(entities.EmitRequestMessage(target, (string)(call["operation"] ?? call["name"])!, isSignal, id, null, call.ToString()));
        return id;
    }

    /// <summary>Like the ids of Microsoft's libraries, this one depends on the instance and on the time of the turn.</summary>
    private Guid NewId()
    {
        string name = $"{context.OrchestrationInstance.InstanceId} {context.CurrentUtcDateTime:o} {++lastRequest}";
        return new Guid(SHA256.HashData(Encoding.UTF8.GetBytes(name))[..16]);
    }

    private void Send(EntityMessageEvent message) => context.SendEvent(message.TargetInstance, message.EventName, message.AsRawInput());

    private TaskCompletionSource<string> Event(string name) => events.TryGetValue(name, out var known) ? known : events[name] = new();
}
