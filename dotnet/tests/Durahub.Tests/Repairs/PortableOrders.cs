using System.Text.Json.Nodes;
using Durahub.DurableTask;
using Durahub.TestHost;
using Grpc.Net.Client;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Client;
using Microsoft.DurableTask.Worker;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;

namespace Durahub.Tests.Repairs;

/// <summary>Runs <see cref="OrderProgram"/> and its handler with the portable SDK.</summary>
public sealed class PortableOrders(GrpcChannel channel, IHost host) : IAsyncDisposable
{
    public DurableTaskClient Client => host.Services.GetRequiredService<DurableTaskClient>();

    public static async Task<PortableOrders> StartAsync(string connectionString, Books books)
    {
        GrpcChannel channel = DurahubChannel.Create(connectionString);
        HostApplicationBuilder builder = Host.CreateEmptyApplicationBuilder(null);
        builder.Services.AddDurableTaskClient(it => it.UseGrpc(channel));
        builder.Services.AddDurableTaskWorker(it => it.UseGrpc(channel).AddTasks(tasks => tasks
            .AddOrchestratorFunc("Order", context => new PortableOrder(context).RunAsync())
            .AddOrchestratorFunc<JsonNode, string>(
                "Refund", (context, end) => context.CallActivityAsync<string>("Book", new Booking((string)end["instanceId"]!, "refund")))
            .AddActivityFunc<Booking, string>("Book", (_, booking) => books.BookAsync(booking))));
        IHost host = builder.Build();
        await host.StartAsync();
        return new PortableOrders(channel, host);
    }

    public async ValueTask DisposeAsync()
    {
        await ((IAsyncDisposable)host).DisposeAsync();
        channel.Dispose();
    }

    private sealed class PortableOrder(TaskOrchestrationContext context) : OrderProgram(context.InstanceId)
    {
        protected override Task<string> CallAsync(Booking booking) => context.CallActivityAsync<string>("Book", booking);

        protected override Task CallTwiceAsync(string child) =>
            context.CallSubOrchestratorAsync("Order", TaskOptions.FromRetryPolicy(new RetryPolicy(2, Backoff)).WithInstanceId(child));

        protected override Task EventAsync(string name) => context.WaitForExternalEvent<object>(name);

        protected override Task TimerAsync(TimeSpan time, CancellationToken cancellation) => context.CreateTimer(time, cancellation);
    }
}
