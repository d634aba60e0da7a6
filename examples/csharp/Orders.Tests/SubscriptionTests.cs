using System.Collections.Concurrent;
using Durahub.Testing;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Client;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Xunit;
using Xunit.Abstractions;
using static Orders.Subscription;

namespace Orders.Tests;

public class SubscriptionTests(ITestOutputHelper output)
{
    readonly BlockingCollection<Invoice> invoices = [];
    readonly TaskCompletionSource bankAnswers = new();
    readonly CancellationToken timeout = new CancellationTokenSource(TimeSpan.FromMinutes(1)).Token;

    [Fact]
    public async Task Changes_that_pile_up_count_once()
    {
        await using var durahub = await DurahubServer.StartAsync(new()
        {
            Settings = { ["apply"] = "hub.toml" },
            Output = output.WriteLine,
        });
        using var host = await StartWorkerAsync(durahub);
        var client = host.Services.GetRequiredService<DurableTaskClient>();
        Task ChangeAsync(string id, string plan) => client.RaiseEventAsync("ada", "change", new Change(id, plan));
        var today = DateOnly.FromDateTime((await durahub.NowAsync()).UtcDateTime);
        var account = new Account("basic", today);
        await client.ScheduleNewOrchestrationInstanceAsync("subscription", account, new StartOrchestrationOptions("ada"));
        Assert.Equal(new Invoice($"ada/{today:O}", "basic"), invoices.Take(timeout));

        // A suspended instance gets all that has piled up in one turn, as after an outage of the worker or a hold.
        // Here, changes surround the result of the charge.
        await client.SuspendInstanceAsync("ada");
        await ChangeAsync("1", "team");
        await ChangeAsync("2", "basic");
        bankAnswers.SetResult();
        await durahub.AdvanceAsync(TimeSpan.FromDays(1));
        await ChangeAsync("3", "pro");
        await client.ResumeInstanceAsync("ada");
        await durahub.AdvanceAsync(TimeSpan.FromDays(1));

        // A change follows the timer.
        await client.SuspendInstanceAsync("ada");
        await durahub.AdvanceAsync(TimeSpan.FromDays(30));
        await ChangeAsync("4", "pro");
        await client.ResumeInstanceAsync("ada");
        Assert.Equal(new Invoice($"ada/{today.AddDays(30):O}", "pro"), invoices.Take(timeout));
        await durahub.AdvanceAsync(TimeSpan.FromDays(1));

        // The timer follows a change and the cancellation.
        await client.SuspendInstanceAsync("ada");
        await ChangeAsync("5", "team");
        await ChangeAsync("6", "cancelled");
        await durahub.AdvanceAsync(TimeSpan.FromDays(30));
        await client.ResumeInstanceAsync("ada");

        var state = await client.WaitForInstanceCompletionAsync("ada", true, timeout);
        Assert.Equal(["1", "2", "3", "4", "5", "6"], state.ReadCustomStatusAs<Account>()!.Changes);
        Assert.Empty(invoices);
    }

    async Task<IHost> StartWorkerAsync(DurahubServer durahub)
    {
        var builder = Host.CreateEmptyApplicationBuilder(null);
        new Connection(durahub.Endpoint, durahub.TaskHub).AddClientAndWorker(builder.Services, tasks =>
        {
            tasks.AddOrchestratorFunc<Account>("subscription", RunAsync);
            tasks.AddActivityFunc<Invoice>("bill", async (_, invoice) =>
            {
                invoices.Add(invoice);
                await bankAnswers.Task;
            });
        });
        var host = builder.Build();
        await host.StartAsync();
        return host;
    }
}
