using DurableTask.Core;
using Durahub.DurableTask;

string connectionString = args.FirstOrDefault()
    ?? Environment.GetEnvironmentVariable("DurahubConnection")
    ?? "Endpoint=http://localhost:8080;TaskHub=default";
using var service = new DurahubOrchestrationService(connectionString);
await service.CreateIfNotExistsAsync();

using var worker = new TaskHubWorker(service);
worker.AddTaskOrchestrations(typeof(Greet));
worker.AddTaskActivities(typeof(SayHello));
await worker.StartAsync();

var client = new TaskHubClient(service);
OrchestrationInstance instance = await client.CreateOrchestrationInstanceAsync(typeof(Greet), "Durahub");
OrchestrationState? state = await client.WaitForOrchestrationAsync(instance, TimeSpan.FromSeconds(30));
Console.WriteLine(state is null ? "The orchestration has not ended in 30 s." : $"{state.OrchestrationStatus}: {state.Output}");

// The provider waits for running work even in a forced stop.
await worker.StopAsync(isForced: true);
return state?.OrchestrationStatus == OrchestrationStatus.Completed ? 0 : 1;

internal sealed class Greet : TaskOrchestration<string, string>
{
    public override Task<string> RunTask(OrchestrationContext context, string input) =>
        context.ScheduleTask<string>(typeof(SayHello), input);
}

internal sealed class SayHello : TaskActivity<string, string>
{
    protected override string Execute(TaskContext context, string input) => $"Hello, {input}!";
}
