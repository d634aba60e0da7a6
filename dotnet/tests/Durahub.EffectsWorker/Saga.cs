using DurableTask.Core;
using DurableTask.Core.Exceptions;
using Newtonsoft.Json.Linq;

namespace Durahub.EffectsWorker;

/// <summary>The saga of tests/tools/workers/sagas.rs.</summary>
internal static class Saga
{
    public static void AddTo(TaskHubWorker worker) => worker
        .AddTaskActivities(typeof(Act))
        .AddTaskOrchestrations(
            new NameValueObjectCreator<TaskOrchestration>("part", "", typeof(Part)),
            new NameValueObjectCreator<TaskOrchestration>("saga", "", typeof(Order)),
            new NameValueObjectCreator<TaskOrchestration>("undo", "", typeof(Undo)));

    private static Task<string> NoEventAsync() => new TaskCompletionSource<string>().Task;

    private static Task<string> ActAsync(OrchestrationContext context, string what, bool inChild = false) =>
        inChild ? context.CreateSubOrchestrationInstance<string>("part", "", what) : context.ScheduleTask<string>(typeof(Act), what);

    private static bool HasCompleted(JToken step, string what) => step["steps"] is JArray steps
        ? steps.Any(inner => HasCompleted(inner, what))
        : (string?)step["status"] == "completed" && (string?)step["input"]![0] == what;

    internal sealed class Act : AsyncTaskActivity<string, string>
    {
        protected override async Task<string> ExecuteAsync(TaskContext context, string what)
        {
            Console.WriteLine($"run {what}");
            while (FaultWorker.HasSignal(what))
            {
                await Task.Delay(50);
            }

            return what.StartsWith("ship", StringComparison.Ordinal) ? throw new IOException(what) : what;
        }
    }

    internal sealed class Part : TaskOrchestration<string, string>
    {
        public override async Task<string> RunTask(OrchestrationContext context, string what)
        {
            await ActAsync(context, what);
            return await NoEventAsync();
        }
    }

    internal sealed class Order : TaskOrchestration<string, string>
    {
        public override async Task<string> RunTask(OrchestrationContext context, string point)
        {
            await ActAsync(context, $"reserve {point}");
            await ActAsync(context, $"charge {point}", inChild: point == "child");
            if (point is "event" or "timer")
            {
                await (point == "event" ? NoEventAsync() : context.CreateTimer(context.CurrentUtcDateTime.AddDays(1), point));
            }

            try
            {
                return await ActAsync(context, $"ship {point}");
            }
            catch (TaskFailedException)
            {
                await ActAsync(context, $"refund {point}", inChild: point == "refunding-child");
                return await ActAsync(context, $"release {point}");
            }
        }
    }

    internal sealed class Undo : TaskOrchestration<string, JObject>
    {
        public override async Task<string> RunTask(OrchestrationContext context, JObject end)
        {
            string point = (string)end["input"]!;
            foreach ((string verb, string opposite) in new[] { ("charge", "refund"), ("reserve", "release") })
            {
                if (HasCompleted(end, $"{verb} {point}") && !HasCompleted(end, $"{opposite} {point}"))
                {
                    await ActAsync(context, $"{opposite} {point}");
                }
            }

            return point;
        }
    }
}
