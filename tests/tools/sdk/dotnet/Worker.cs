using Grpc.Core;
using Grpc.Core.Interceptors;
using Grpc.Net.Client;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Worker;
using Microsoft.DurableTask.Worker.Grpc.Internal;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;

/// <summary>The worker of tests/tools/workers/faults.rs: <c>Programs --worker ENDPOINT [TOKEN_FILE]</c>.</summary>
internal static class Worker
{
    /// <summary>Stops the worker when the standard input closes. The process and its connection live on.</summary>
    public static async Task RunAsync(string endpoint, string? tokenFile)
    {
        // The package for Microsoft's scheduler sends such an id.
        string id = Guid.NewGuid().ToString("N");
        var handler = new SocketsHttpHandler { PooledConnectionIdleTimeout = Timeout.InfiniteTimeSpan };
        CallInvoker invoker = GrpcChannel.ForAddress($"http://{endpoint}", new() { HttpHandler = handler }).Intercept(headers =>
        {
            headers.Add("workerid", id);
            if (tokenFile is not null)
            {
                headers.Add("authorization", $"Bearer {File.ReadAllText(tokenFile)}");
            }

            return headers;
        });
        HostApplicationBuilder builder = Host.CreateEmptyApplicationBuilder(null);
        builder.Services.AddDurableTaskWorker(worker => worker.AddTasks(AddTasks).AddTasks(Saga.AddTasks).AddTasks(Payout.AddTasks).UseGrpc(options =>
        {
            options.CallInvoker = invoker;
            options.ConfigureForAzureManaged();
        }));
        using IHost host = builder.Build();
        await host.StartAsync();
        Console.WriteLine("started");
        await Console.OpenStandardInput().CopyToAsync(Stream.Null);
        await host.StopAsync();
        await Task.Delay(TimeSpan.FromMinutes(10));
    }

    public static bool HasSignal(string what) => File.Exists(Path.Join(Environment.GetEnvironmentVariable("SIGNALS"), what));

    private static void AddTasks(DurableTaskRegistry tasks) => tasks
        .AddActivityFunc<string, bool>("step", async (_, name) =>
        {
            Console.WriteLine($"run {name}");
            await Task.Delay(200);
            return HasSignal("load");
        })
        .AddActivityFunc("export", async _ =>
        {
            Console.WriteLine("run export");
            while (!HasSignal("export"))
            {
                await Task.Delay(50);
            }
        })
        .AddOrchestratorFunc("load", async context =>
        {
            int number = 0;
            while (!await context.CallActivityAsync<bool>("step", $"{context.InstanceId}/{number}"))
            {
                number++;
            }
        })
        .AddOrchestratorFunc("retried", async context =>
        {
            try
            {
                var retry = TaskOptions.FromRetryPolicy(new RetryPolicy(2, TimeSpan.FromMilliseconds(10)));
                return await context.CallActivityAsync<string>("export", options: retry);
            }
            catch (TaskFailedException error)
            {
                return error.FailureDetails.ErrorMessage;
            }
        })
        .AddOrchestratorFunc("report", context => context.CallActivityAsync("export"));
}
