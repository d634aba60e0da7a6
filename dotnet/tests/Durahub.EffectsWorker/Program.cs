// Interprets the programs of tests/tools/effects with the provider: `Durahub.EffectsWorker FOLDER [ENDPOINT HUB]…`.
// With `--worker ENDPOINT [TOKEN_FILE]`, it runs a FaultWorker instead.

using DurableTask.Core;
using DurableTask.Core.Entities;
using Durahub.DurableTask;
using Durahub.EffectsWorker;

if (args is ["--worker", var endpoint, .. var tokenFile])
{
    await FaultWorker.RunAsync(endpoint, tokenFile.FirstOrDefault());
    return;
}

// Slow turns block their threads.
ThreadPool.SetMinThreads(32, 32);
var world = new World(args[0]);
foreach (string[] hub in args[1..].Chunk(2))
{
    var service = new DurahubOrchestrationService(DurahubOptions.FromConnectionString($"Endpoint=http://{hub[0]};TaskHub={hub[1]}"));
    var worker = new TaskHubWorker(
        service,
        new AnyName<TaskOrchestration>(() => new Interpreter(world)),
        new AnyName<TaskActivity>(() => new Activity(world)),
        new AnyName<TaskEntity>(() => new Account()))
    {
        ErrorPropagationMode = ErrorPropagationMode.UseFailureDetails,
    };
    await worker.StartAsync();
}

Console.WriteLine("started");
await Console.In.ReadToEndAsync();

internal sealed class AnyName<T>(Func<T> create) : INameVersionObjectManager<T>
{
    public void Add(ObjectCreator<T> creator) => throw new NotSupportedException();

    public T GetObject(string name, string? version) => create();
}
