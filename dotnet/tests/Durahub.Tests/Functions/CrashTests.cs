namespace Durahub.Tests.Functions;

/// <summary>Turns during which the process of a Node app ends. Each crash that is still to come has a file.</summary>
public sealed class CrashTests
{
    private const string Message = "The language worker has crashed twice during this turn: node exited with code 3 (0x3).";

    [Fact]
    public async Task A_turn_runs_again_after_one_crash_and_fails_after_two()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        await node.AskAsync("hub", "set", "default", "--on-nondeterminism", "fail");
        using FunctionsHost host = await FunctionsHost.StartAsync("node", node.ConnectionString());

        await host.BeginAsync("crashes", "survives", PlanCrashes(node, first: 1, later: 1));
        Assert.Equal("Completed", (await host.EndAsync("survives")).Status);
        Assert.Contains("survives", await host.Process.LineAsync("The turn runs once more"));

        await host.BeginAsync("crashes", "fails", PlanCrashes(node, first: 3, later: 0));
        Assert.StartsWith(Message, $"{(await host.EndAsync("fails")).Output}");
        Assert.Single(PlannedCrashes(node));

        await host.BeginAsync("child-crashes", "parent", PlanCrashes(node, first: 0, later: 3));
        Assert.Contains(Message, $"{(await host.EndAsync("parent")).Output}");
        Assert.StartsWith(Message, (await InstanceError.OfAsync(node, "child")).Message);
        Assert.Single(PlannedCrashes(node));
    }

    [Fact]
    public async Task A_hold_keeps_a_turn_after_its_second_crash()
    {
        using Node node = await Node.StartAsync("--ephemeral");
        using FunctionsHost host = await FunctionsHost.StartAsync("node", node.ConnectionString());

        await host.BeginAsync("crashes", "order", PlanCrashes(node, first: 0, later: 100));
        InstanceError error = await InstanceError.OfAsync(node, "order");
        Assert.True(error.IsHeld, $"{error}");
        Assert.StartsWith(Message, error.Message);

        PlanCrashes(node, first: 0, later: 0);
        Assert.Equal("Completed", (await host.EndAsync("order")).Status);
    }

    /// <summary>Sets the numbers of crashes in the first turn and in later ones. Returns the input of the scenario.</summary>
    private static string PlanCrashes(Node node, int first, int later)
    {
        Array.ForEach(PlannedCrashes(node), File.Delete);
        for (int number = 0; number < first + later; number++)
        {
            File.WriteAllText(Path.Combine(node.Folder, $"crash-{(number < first ? "first" : "later")}-{number}"), "");
        }

        return node.Folder;
    }

    private static string[] PlannedCrashes(Node node) => Directory.GetFiles(node.Folder, "crash-*");
}
