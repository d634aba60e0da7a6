using Durahub.Testing;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Client;
using Microsoft.DurableTask.Worker;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Xunit;

public class RetryTests
{
    [Fact]
    public async Task Endless_retries_skip_their_pauses_and_the_report_names_the_error()
    {
        string output = "";
        using var attempts = new SemaphoreSlim(0);
        await using var server = await DurahubServer.StartAsync(new() { SkipTime = TimeSkipping.Always, Output = it => output += it });
        await server.RunAsync("hub", "rule", server.TaskHub, "--activity=pay", "--retry-for=forever");
        var builder = Host.CreateEmptyApplicationBuilder(null);
        builder.Services.AddDurableTaskClient(it => it.UseGrpc(server.Endpoint));
        builder.Services.AddDurableTaskWorker(it => it.UseGrpc(server.Endpoint).AddTasks(tasks =>
        {
            tasks.AddOrchestratorFunc("payout", context => context.CallActivityAsync("pay"));
            tasks.AddActivityFunc<object?>("pay", Pay);
        }));
        using var host = builder.Build();
        await host.StartAsync();
        var client = host.Services.GetRequiredService<DurableTaskClient>();
        string id = await client.ScheduleNewOrchestrationInstanceAsync("payout");

        // In real time, the later pauses would take minutes.
        for (int attempt = 0; attempt < 20; attempt++)
        {
            Assert.True(await attempts.WaitAsync(TimeSpan.FromSeconds(30)));
        }

        using var timeout = new CancellationTokenSource(TimeSpan.FromSeconds(1));
        await Assert.ThrowsAnyAsync<OperationCanceledException>(() => client.WaitForInstanceCompletionAsync(id, timeout.Token));

        // A test stops its worker before its server, so the report finds no worker.
        await host.StopAsync();
        await server.DisposeAsync();
        Assert.Matches(@"Activity pay has failed \d+ times .*\(IOException\).*Last error: the bank is down", output);

        void Pay(TaskActivityContext context, object? input)
        {
            attempts.Release();
            throw new IOException("the bank is down");
        }
    }
}
