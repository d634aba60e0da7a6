using Grpc.Core;
using Grpc.Core.Interceptors;
using Grpc.Net.Client;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Client;
using Microsoft.DurableTask.Worker;
using Microsoft.DurableTask.Worker.Grpc.Internal;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;

/// <summary>The task hub of one program, with its client and its workers.</summary>
internal sealed class Hub
{
    private readonly CallInvoker invoker;

    public Hub(string endpoint, string name)
    {
        (Endpoint, Name) = (endpoint, name);
        invoker = GrpcChannel.ForAddress($"http://{endpoint}").Intercept(headers =>
        {
            headers.Add("taskhub", name);
            return headers;
        });
        Client = new ServiceCollection()
            .AddLogging()
            .AddDurableTaskClient(client => client
                .UseGrpc(options => options.CallInvoker = invoker)
                .Configure(options => options.EnableEntitySupport = true))
            .BuildServiceProvider()
            .GetRequiredService<DurableTaskClient>();
    }

    public string Endpoint { get; }

    public string Name { get; }

    public DurableTaskClient Client { get; }

    /// <summary>Ends a wait that would hang.</summary>
    public static CancellationToken Patience => new CancellationTokenSource(TimeSpan.FromMinutes(1)).Token;

    public static void Equal<T>(T actual, T expected, string what)
    {
        if (!EqualityComparer<T>.Default.Equals(actual, expected))
        {
            throw new InvalidOperationException($"{what}: expected {expected}, but got {actual}");
        }
    }

    /// <summary>Starts a worker. With a version, it rejects the orchestrations of other versions.</summary>
    public Task StartWorkerAsync(Action<DurableTaskRegistry> addTasks, string? version = null)
    {
        HostApplicationBuilder builder = Host.CreateEmptyApplicationBuilder(null);
        builder.Services.AddDurableTaskWorker(worker =>
        {
            worker.AddTasks(addTasks).Configure(options => options.EnableEntitySupport = true);
            worker.UseGrpc(options =>
            {
                options.CallInvoker = invoker;
                options.ConfigureForAzureManaged();
            });
            if (version is not null)
            {
                worker.UseVersioning(new() { Version = version, MatchStrategy = DurableTaskWorkerOptions.VersionMatchStrategy.Strict });
            }
        });
        return builder.Build().StartAsync();
    }

    public Task<string> StartAsync(string name, object? input = null) => Client.ScheduleNewOrchestrationInstanceAsync(name, input);

    public async Task<OrchestrationMetadata> FinishAsync(string id, OrchestrationRuntimeStatus status)
    {
        OrchestrationMetadata state = await Client.WaitForInstanceCompletionAsync(id, getInputsAndOutputs: true, Patience);
        Equal(state.RuntimeStatus, status, $"status of {id} with the failure \"{state.FailureDetails}\"");
        return state;
    }

    public async Task<string?> OutputAsync(string id) => (await FinishAsync(id, OrchestrationRuntimeStatus.Completed)).SerializedOutput;

    public async Task<string?> RunAsync(string name, object? input = null) => await OutputAsync(await StartAsync(name, input));
}
