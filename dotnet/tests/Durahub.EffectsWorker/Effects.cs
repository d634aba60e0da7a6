using System.Collections.Concurrent;
using DurableTask.Core;
using DurableTask.Core.Entities;
using DurableTask.Core.Entities.OperationFormat;
using Newtonsoft.Json.Linq;

namespace Durahub.EffectsWorker;

/// <summary>The files of the cases: the state of the user's systems, and the log of the side effects.</summary>
internal sealed class World(string folder)
{
    private readonly ConcurrentDictionary<string, int> runs = new();

    public JObject Read(JToken input) => JObject.Parse(File.ReadAllText(Path.Combine(folder, $"{input["case"]}.json")));

    public bool Lists(string list, JToken call) => Read(call)[list]!.Any(name => (string?)name == (string?)call["name"]);

    public int CountRun(JToken call) => runs.AddOrUpdate($"{call["case"]} {call["name"]}", 1, (_, count) => count + 1);

    /// <summary>Prints a line for the log. The test appends to the same file, and .NET has no atomic append.</summary>
    public static void Record(JToken call, string what, JToken? more = null) =>
        Console.WriteLine($"{call["case"]} {what} {call["name"]} {more}");
}

internal sealed class Activity(World world) : AsyncTaskActivity<JObject, int>
{
    protected override async Task<int> ExecuteAsync(TaskContext context, JObject call)
    {
        int run = world.CountRun(call);
        World.Record(call, "begin");
        await Task.Delay((int)call["time"]!);
        World.Record(call, "end");
        while (run == 1 && world.Lists("hanging", call))
        {
            await Task.Delay(100);
        }

        if (world.Lists("broken", call))
        {
            World.Record(call, "failed");
            throw new IOException($"<{call["name"]}> is down");
        }

        if (call.ContainsKey("quote"))
        {
            World.Record(call, "quote", call["quote"]);
        }

        World.Record(call, "done");
        return run;
    }
}

internal sealed class Account : TaskEntity
{
    public override async Task<EntityBatchResult> ExecuteOperationBatchAsync(EntityBatchRequest operations)
    {
        foreach (JObject call in operations.Operations!.Select(operation => JObject.Parse(operation.Input!)))
        {
            await Task.Delay((int)call["time"]!);
            World.Record(call, "done");
        }

        return new EntityBatchResult { Results = [.. operations.Operations!.Select(_ => new OperationResult())], Actions = [] };
    }
}
