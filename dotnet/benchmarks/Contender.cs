using DurableTask.Core;
using Durahub.DurableTask;
using Grpc.Net.Client;
using Microsoft.DurableTask.Client;
using Microsoft.DurableTask.Worker;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;

namespace Durahub.Benchmarks;

/// <summary>A worker and a client for an orchestration with five activities in sequence.</summary>
/// <param name="RunAsync">Runs one orchestration, and returns its output.</param>
/// <param name="StopAsync">Stops the worker.</param>
internal sealed record Contender(Func<Task<string?>> RunAsync, Func<Task> StopAsync)
{
    public const int Steps = 5;

    public static async Task<Contender> DtfxAsync<T>(T service)
        where T : IOrchestrationService, IOrchestrationServiceClient
    {
        await service.CreateIfNotExistsAsync();
        TaskHubWorker worker = await new TaskHubWorker(service)
            .AddTaskOrchestrations(typeof(Sequence))
            .AddTaskActivities(typeof(Step))
            .StartAsync();
        var client = new TaskHubClient(service);
        return new Contender(
            async () =>
            {
                OrchestrationInstance instance = await client.CreateOrchestrationInstanceAsync(typeof(Sequence), 0);
                return (await client.WaitForOrchestrationAsync(instance, TimeSpan.FromMinutes(5)))?.Output;
            },
            () => worker.StopAsync(isForced: true));
    }

    public static async Task<Contender> PortableAsync(string connectionString)
    {
        GrpcChannel channel = DurahubChannel.Create(connectionString);
        HostApplicationBuilder builder = Host.CreateEmptyApplicationBuilder(null);
        builder.Services.AddDurableTaskClient(client => client.UseGrpc(channel));
        builder.Services.AddDurableTaskWorker(worker => worker.UseGrpc(channel).AddTasks(tasks => tasks
            .AddActivityFunc<int, int>(nameof(Step), (_, number) => number + 1)
            .AddOrchestratorFunc<int, int>(nameof(Sequence), async (context, number) =>
            {
                for (int step = 0; step < Steps; step++)
                {
                    number = await context.CallActivityAsync<int>(nameof(Step), number);
                }

                return number;
            })));
        IHost host = builder.Build();
        await host.StartAsync();
        DurableTaskClient client = host.Services.GetRequiredService<DurableTaskClient>();
        return new Contender(
            async () =>
            {
                string id = await client.ScheduleNewOrchestrationInstanceAsync(nameof(Sequence), 0);
                return (await client.WaitForInstanceCompletionAsync(id, getInputsAndOutputs: true)).SerializedOutput;
            },
            () => host.StopAsync());
    }

    /// <summary>Runs orchestrations with 64 in flight, and checks each output.</summary>
    public Task RunManyAsync(int count) => Parallel.ForAsync(0, count, new ParallelOptions { MaxDegreeOfParallelism = 64 }, async (_, _) =>
    {
        if (await RunAsync() is var output && output != $"{Steps}")
        {
            throw new InvalidOperationException($"An orchestration has returned \"{output}\".");
        }
    });

    private sealed class Sequence : TaskOrchestration<int, int>
    {
        public override async Task<int> RunTask(OrchestrationContext context, int input)
        {
            for (int step = 0; step < Steps; step++)
            {
                input = await context.ScheduleTask<int>(typeof(Step), input);
            }

            return input;
        }
    }

    private sealed class Step : global::DurableTask.Core.TaskActivity<int, int>
    {
        protected override int Execute(TaskContext context, int input) => input + 1;
    }
}
