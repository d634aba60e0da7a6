using System.Text.Json.Nodes;
using Microsoft.DurableTask;

/// <summary>The saga of tests/tools/workers/sagas.rs.</summary>
internal static class Saga
{
    public static void AddTasks(DurableTaskRegistry tasks) => tasks
        .AddActivityFunc<string, string>("act", async (_, what) =>
        {
            Console.WriteLine($"run {what}");
            while (Worker.HasSignal(what))
            {
                await Task.Delay(50);
            }

            return what.StartsWith("ship", StringComparison.Ordinal) ? throw new IOException(what) : what;
        })
        .AddOrchestratorFunc<string, string>("part", async (context, what) =>
        {
            await ActAsync(context, what);
            return await context.WaitForExternalEvent<string>("never");
        })
        .AddOrchestratorFunc<string, string>("saga", async (context, point) =>
        {
            await ActAsync(context, $"reserve {point}");
            await ActAsync(context, $"charge {point}", inChild: point == "child");
            if (point is "event" or "timer")
            {
                await (point == "event" ? context.WaitForExternalEvent<string>("never") : context.CreateTimer(TimeSpan.FromDays(1), default));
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
        })
        .AddOrchestratorFunc<JsonObject, string>("undo", async (context, end) =>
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
        });

    private static Task<string> ActAsync(TaskOrchestrationContext context, string what, bool inChild = false) =>
        inChild ? context.CallSubOrchestratorAsync<string>("part", what) : context.CallActivityAsync<string>("act", what);

    private static bool HasCompleted(JsonNode step, string what) => step["steps"] is JsonArray steps
        ? steps.Any(inner => HasCompleted(inner!, what))
        : (string?)step["status"] == "completed" && (string?)step["input"]![0] == what;
}
