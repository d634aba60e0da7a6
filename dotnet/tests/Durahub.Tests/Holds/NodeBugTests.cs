using Durahub.Tests.Functions;

namespace Durahub.Tests.Holds;

/// <summary>Node sends no type with the error of an orchestrator, so the provider recognizes the messages of V8.</summary>
public sealed class NodeBugTests
{
    /// <summary>The names in <c>apps/bugs.mjs</c>.</summary>
    private static readonly string[] Bugs = ["read", "set", "destructure", "call", "call-result", "spread", "collect"];

    [Fact]
    public async Task A_bug_waits_for_its_fix()
    {
        using Node node = await StartNodeAsync();
        using (FunctionsHost faulty = await FunctionsHost.StartAsync("node", node.ConnectionString()))
        {
            await Task.WhenAll(Bugs.Select(bug => faulty.BeginAsync("bug", bug)));
            InstanceError[] errors = await Task.WhenAll(Bugs.Select(bug => InstanceError.OfAsync(node, bug)));
            Assert.All(errors, it => Assert.True(it.Summary == "held by TypeError", $"{it}"));
            Assert.Equal("Cannot read properties of undefined (reading 'price')", errors[0].Message);
        }

        using FunctionsHost mended = await FunctionsHost.StartAsync("node", node.ConnectionString(), "bridge:4=--fixed");
        Assert.All(await Task.WhenAll(Bugs.Select(mended.EndAsync)), it => Assert.Equal("Completed", it.Status));
    }

    [Fact]
    public async Task The_bug_of_a_step_and_an_error_on_purpose_fail_the_instance()
    {
        (string Scenario, string Key)[] cases =
        [
            ("bug-in-activity", "read"),
            ("bug-in-activity", "call"),
            ("bug-in-entity", "read"),
            ("bug-in-child", "read"),
            ("rejects", "the amount is not a number"),
            ("rejects", "the discount is not a function"),
            ("rejects", "Cannot read properties of this customer"),
            ("rejects", "TypeError: too early"),
        ];
        using Node node = await StartNodeAsync();
        using FunctionsHost host = await FunctionsHost.StartAsync("node", node.ConnectionString());
        await Task.WhenAll(cases.Select((it, number) => host.BeginAsync(it.Scenario, $"order-{number}", it.Key)));

        InstanceError[] errors = await Task.WhenAll(cases.Select((_, number) => InstanceError.OfAsync(node, $"order-{number}")));
        Assert.All(errors, it => Assert.False(it.IsHeld, $"{it}"));
        Assert.All(errors[..4], it => Assert.Matches("Cannot read properties of undefined|total is not a function", it.Message));
    }

    private static async Task<Node> StartNodeAsync()
    {
        Node node = await Node.StartAsync("--ephemeral");
        await node.AskAsync("hub", "set", "default", "--hold-on", "bugs");
        return node;
    }
}
