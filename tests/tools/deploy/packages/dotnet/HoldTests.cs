using Durahub.Testing;
using Grpc.Core;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Client;
using Microsoft.DurableTask.Worker;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Xunit;

public class HoldTests
{
    [Fact]
    public async Task A_wait_for_a_held_instance_throws_its_error()
    {
        var prices = new Dictionary<string, int>();
        await using var server = await DurahubServer.StartAsync();
        await server.RunAsync("hub", "set", server.TaskHub, "--hold-on=bugs");
        var builder = Host.CreateEmptyApplicationBuilder(null);
        builder.Services.AddDurableTaskClient(it => it.UseGrpc(server.Endpoint));
        builder.Services.AddDurableTaskWorker(it => it.UseGrpc(server.Endpoint).AddTasks(tasks =>
            tasks.AddOrchestratorFunc<string, int>("price", (_, plan) => Task.FromResult(prices[plan]))));
        using var host = builder.Build();
        await host.StartAsync();
        var client = host.Services.GetRequiredService<DurableTaskClient>();
        string id = await client.ScheduleNewOrchestrationInstanceAsync("price", "gold");

        using var timeout = new CancellationTokenSource(TimeSpan.FromSeconds(30));
        var error = await Assert.ThrowsAsync<RpcException>(() => client.WaitForInstanceStartAsync(id, timeout.Token));
        Assert.Matches("KeyNotFoundException.*'gold'", error.Message);
        error = await Assert.ThrowsAsync<RpcException>(() => client.WaitForInstanceCompletionAsync(id, timeout.Token));
        Assert.Matches("KeyNotFoundException.*'gold'", error.Message);
    }
}
