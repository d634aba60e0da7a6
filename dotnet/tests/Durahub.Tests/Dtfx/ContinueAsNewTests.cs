using DurableTask.Core;
using DurableTask.Core.Command;
using DurableTask.Core.Entities;
using Newtonsoft.Json.Linq;

namespace Durahub.Tests.Dtfx;

/// <summary>
/// An orchestration sends a request, waits, sends one of the same kind and name, and continues as new. The server must not
/// take the second request for a repetition. Each theory also runs with the server of the last release.
/// </summary>
public sealed class ContinueAsNewTests
{
    private const int Rounds = 4;
    private const int Requests = 2 * Rounds;

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public Task Each_signal_arrives(bool isPrevious)
    {
        var counter = new EntityId("counter", "rounds");
        return RunRoundsAsync(isPrevious, (flow, _) => flow.Signal(counter, "add", 1), app => app.CountAsync(counter, $"{Requests}"));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public Task Each_start_arrives(bool isPrevious)
    {
        var tags = new Dictionary<string, string> { [OrchestrationTags.FireAndForget] = "" };
        return RunRoundsAsync(
            isPrevious,
            (flow, number) => flow.Context.CreateSubOrchestrationInstance<int>("Idle", "", $"started-{number}", number, tags),
            app => Task.WhenAll(Enumerable.Range(0, Requests).Select(number => app.UntilAsync($"started-{number}", it => it.Input == $"{number}"))));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public Task Each_event_arrives(bool isPrevious)
    {
        var listener = new OrchestrationInstance { InstanceId = "Idle" };
        return RunRoundsAsync(
            isPrevious,
            (flow, number) => flow.Context.SendEvent(listener, "progress", number),
            async app => Assert.Equal(Enumerable.Range(0, Requests), await ProgressAsync(app)));
    }

    /// <summary>The library of a Java app stops its replay at continue-as-new, and returns the requests so far.</summary>
    [Fact]
    public async Task A_request_that_the_history_has_is_not_repeated()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        await using var app = DtfxApp.On(node.Endpoint);
        app.Exactly("Idle", async flow => await flow.EventAsync("end"));
        var idle = new OrchestrationInstance { InstanceId = "Idle" };
        app.Exactly("Sender", async flow =>
        {
            flow.Context.SendEvent(idle, flow.Input == 0 ? "progress" : "end", 0);
            return await flow.CallAsync<string>("Echo");
        });
        app.Worker.AddOrchestrationDispatcherMiddleware((context, next) =>
        {
            if (context.GetProperty<OrchestrationRuntimeState>() is not { Name: "Sender", Input: "0", PastEvents.Count: > 0 })
            {
                return next();
            }

            var repeated = new SendEventOrchestratorAction { Id = 0, Instance = idle, EventName = "progress", EventData = "0" };
            var end = new OrchestrationCompleteOrchestratorAction { Id = 1, OrchestrationStatus = OrchestrationStatus.ContinuedAsNew, Result = "1" };
            context.SetProperty(new OrchestratorExecutionResult { Actions = [repeated, end] });
            return Task.CompletedTask;
        });
        await app.StartAsync();
        await app.BeginAsync("Idle");
        await app.BeginAsync("Sender");
        Assert.Equal([0], await ProgressAsync(app));
    }

    /// <summary>The inputs of the events "progress" that the instance "Idle" has received before its end.</summary>
    private static async Task<IEnumerable<int>> ProgressAsync(DtfxApp app)
    {
        await app.OutputAsync("Idle");
        var history = JArray.Parse(await app.Durahub.GetOrchestrationHistoryAsync("Idle", null));
        return history.Where(it => (string?)it["Name"] == "progress").Select(it => (int)it["Input"]!);
    }

    private static async Task RunRoundsAsync(bool isPrevious, Action<Flow, int> send, Func<DtfxApp, Task> check)
    {
        using var node = new Node { Program = isPrevious ? Setup.PreviousDurahub : Setup.Durahub };
        await node.RunAsync("--ephemeral");
        await using DtfxApp app = await DtfxApp.On(node.Endpoint).StartAsync();
        app.Exactly("Idle", async flow => await flow.EventAsync("end"));
        OrchestrationInstance idle = await app.BeginAsync("Idle");
        app.Exactly("Rounds", async flow =>
        {
            int round = flow.Input;
            if (round == Rounds)
            {
                flow.Context.SendEvent(idle, "end", "");
                return null;
            }

            send(flow, 2 * round);

            // DTFx runs a generation without a wait in the work item of the one before.
            if (round != 1)
            {
                await flow.CallAsync<string>("Echo");
            }

            send(flow, (2 * round) + 1);
            flow.Context.ContinueAsNew(round + 1);
            return null;
        });
        await app.BeginAsync("Rounds");
        await app.OutputAsync("Rounds");
        await check(app);
    }
}
