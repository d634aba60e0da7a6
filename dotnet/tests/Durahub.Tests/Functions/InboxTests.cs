using Durahub.TestHost;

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
        async Task PostAsync(string path, object? body = null) => Assert.Equal(202, (await host.PostAsync(path, body)).Code);
        Task RaiseAsync(int number) => PostAsync("instances/inbox/raiseEvent/Go", number);

        await PostAsync("orchestrators/Interpret/inbox", new ProgramInput("step-", Generation(0), []));
        await RaiseAsync(0);
        await RaiseAsync(1);
        await host.UntilAsync($"instances/step-{Events}", it => it.Status == "Running");

        // Event 1 is unread. The suspension puts the child's result and event 2 into one turn, in this order.
        await node.AskAsync("instance", "suspend", "inbox");
        await PostAsync($"instances/step-{Events}/raiseEvent/Go", 0);
        await host.EndAsync($"step-{Events}");
        await node.RunUntilIdleAsync();
        await RaiseAsync(2);
        await node.AskAsync("instance", "resume", "inbox");
        for (int number = 3; number < Events; number++)
        {
            await RaiseAsync(number);
        }

        // A note has the number of a step and its result.
        IEnumerable<string> notes = (await host.EndAsync("inbox")).Output!.AsArray().Select(it => (string)it!);
        Assert.Equal(Enumerable.Range(0, Events).Select(it => $"{it}={it}"), notes.Where((_, index) => index % 2 == 0));
    }

    /// <summary>Waits for an event, and handles it. The first generation does so with a child, which waits for the test.</summary>
    private static ProgramStep[] Generation(int number)
    {
        ProgramStep wait = Step("event", number);
        ProgramStep handle = number == 0 ? Step("child", Events) with { Steps = [wait] } : Step("activity", Events + number);
        return number == Events - 1
            ? [wait, handle]
            : [wait, handle, Step("continue", 0) with { Count = 1, Steps = Generation(number + 1) }];
    }

    private static ProgramStep Step(string kind, int number) => new(kind, number, 0, "", "", []);
}
