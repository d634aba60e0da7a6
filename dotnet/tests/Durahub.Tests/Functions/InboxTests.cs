using Durahub.TestHost;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;

namespace Durahub.Tests.Functions;

/// <summary>
/// The manual's <c>inbox</c> handles one event in each generation, and must get them in order (R4.58). The libraries for Python
/// and Node cannot keep unread events.
/// </summary>
public sealed class InboxTests
{
    /// <summary>Each generation nests the program deeper, and JSON has at most 64 levels.</summary>
    private const int Events = 20;

    [Theory]
    [InlineData("in-process", false)]
    [InlineData("in-process", true)]
    [InlineData("isolated", false)]
    [InlineData("isolated", true)]
    public async Task A_stream_of_events_keeps_its_order(string app, bool hasSessions)
    {
        using Node node = await Node.StartAsync("--ephemeral");
        using FunctionsHost host = await FunctionsHost.StartAsync(app, node.ConnectionString(), $":extendedSessionsEnabled={hasSessions}");
        await CheckStreamAsync(node, host, "with-steps", Events, number => Step("activity", Events + number));

        // A signal awaits nothing, so DTFx runs these generations within one work item.
        await CheckStreamAsync(node, host, "without-steps", 4, number => Step("signal", Events + number) with { Operation = "add" });
    }

    /// <summary>The second generation leaves a1 unread, and the third must not take a2 instead.</summary>
    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task Generations_without_a_step_handle_each_event_once(bool isPrevious)
    {
        using var node = new Node { Program = isPrevious ? Setup.PreviousDurahub : Setup.Durahub };
        await node.RunAsync("--ephemeral");
        (string[] handled, _) = await ReadInOneTurnAsync(node, "a0 a1 b0 a2 b1 a3 b2", names: "abababa");
        Assert.Equal(["a0", "b0", "a1", "b1", "a2", "b2", "a3"], handled);
    }

    [Fact]
    public async Task Two_spellings_of_a_name_keep_one_order()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        (string[] handled, _) = await ReadInOneTurnAsync(node, "a0 A1 b0 a2 b1 A3 b2", names: "abababa");
        Assert.Equal(["a0", "b0", "A1", "b1", "a2", "b2", "A3"], handled);
    }

    [Fact]
    public async Task Events_that_stay_unread_make_no_generation_run_again()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        (string[] handled, int[] runs) = await ReadInOneTurnAsync(node, "x0 a0 x1 a1 x2 a2 x3 a3 x4 a4", names: "aaaaa");

        Assert.Equal(["a0", "a1", "a2", "a3", "a4"], handled);

        // The first generation is replayed, and the last one always runs again.
        Assert.Equal([1, 1, 1, 1], runs[1..^1]);
    }

    /// <summary>Each generation reads an event with the next of the names, and passes it to an entity.</summary>
    /// <param name="node">The server.</param>
    /// <param name="events">The inputs of the events. The first letter of each is its name.</param>
    /// <param name="names">One letter for each generation.</param>
    /// <returns>What the entity has got, and how often each generation has run.</returns>
    private static async Task<(string[] Handled, int[] Runs)> ReadInOneTurnAsync(Node node, string events, string names)
    {
        int[] runs = new int[names.Length + 1];
        await using LambdaApp app = await LambdaApp.StartAsync(node.ConnectionString(), async context =>
        {
            int generation = context.GetInput<int>();
            runs[generation]++;
            if (generation == names.Length)
            {
                return await context.CallEntityAsync<string>(LambdaApp.Box, "append", "");
            }

            context.SignalEntity(LambdaApp.Box, "append", await context.WaitForExternalEvent<string>($"{names[generation]}"));
            context.ContinueAsNew(generation + 1, preserveUnprocessedEvents: true);
            return null;
        });
        await app.Client.StartNewAsync("Flow", "inbox", 0);
        await app.UntilAsync("inbox", OrchestrationRuntimeStatus.Running);
        await app.Client.SuspendAsync("inbox", "");
        foreach (string input in events.Split(' '))
        {
            await app.Client.RaiseEventAsync("inbox", input[..1], input);
        }

        await app.Client.ResumeAsync("inbox", "");
        await app.UntilAsync("inbox", OrchestrationRuntimeStatus.Completed);
        string handled = (string)(await app.Client.GetStatusAsync("inbox")).Output!;
        return (handled.Split(' '), runs);
    }

    private static async Task CheckStreamAsync(Node node, FunctionsHost host, string id, int count, Func<int, ProgramStep> handle)
    {
        async Task PostAsync(string path, object? body = null) => Assert.Equal(202, (await host.PostAsync(path, body)).Code);
        Task RaiseAsync(int number) => PostAsync($"instances/{id}/raiseEvent/Go", number);
        string child = $"{id}-{Events}";

        await PostAsync($"orchestrators/Interpret/{id}", new ProgramInput($"{id}-", Generation(0, count, handle), []));
        await RaiseAsync(0);
        await RaiseAsync(1);
        await host.UntilAsync($"instances/{child}", it => it.Status == "Running");

        // Event 1 is unread. The suspension puts the child's result and event 2 into one turn, in this order.
        await node.AskAsync("instance", "suspend", id);
        await PostAsync($"instances/{child}/raiseEvent/Go", 0);
        await host.EndAsync(child);
        await node.RunUntilIdleAsync();
        await RaiseAsync(2);
        await node.AskAsync("instance", "resume", id);
        for (int number = 3; number < count; number++)
        {
            await RaiseAsync(number);
        }

        // A note has the number of a step and its result.
        IEnumerable<string> notes = (await host.EndAsync(id)).Output!.AsArray().Select(it => (string)it!);
        Assert.Equal(Enumerable.Range(0, count).Select(it => $"{it}={it}"), notes.Where((_, index) => index % 2 == 0));
    }

    /// <summary>Waits for an event, and handles it. The first generation does so with a child, which waits for the test.</summary>
    private static ProgramStep[] Generation(int number, int count, Func<int, ProgramStep> handle)
    {
        ProgramStep wait = Step("event", number);
        ProgramStep work = number == 0 ? Step("child", Events) with { Steps = [wait] } : handle(number);
        return number == count - 1
            ? [wait, work]
            : [wait, work, Step("continue", 0) with { Count = 1, Steps = Generation(number + 1, count, handle) }];
    }

    private static ProgramStep Step(string kind, int number) => new(kind, number, 0, "", "", []);
}
