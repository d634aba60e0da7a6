using DurableTask.Core;
using Durahub.Tests.Dtfx;
using Durahub.Tests.Functions;

namespace Durahub.Tests.Holds;

/// <summary>
/// Two models pass the error of a step on with its own type, so it looks like a bug of the orchestrator. A hold would not help,
/// because the failure stays in the history after any fix. In each test, the instance "own" has such a bug, and is held.
/// </summary>
public sealed class StepErrorTests
{
    [Fact]
    public async Task The_null_error_of_an_entity_fails_an_in_process_orchestration()
    {
        using Node node = await StartNodeAsync();
        await using LambdaApp app = await LambdaApp.StartAsync(node.ConnectionString(), async flow =>
            flow.InstanceId == "own" ? LengthOf(null) : await flow.CallEntityAsync<int>(LambdaApp.Box, "length"));

        await app.Client.StartNewAsync("Flow", "own");
        await app.Client.StartNewAsync("Flow", "step");
        await AssertOnlyOwnErrorIsHeldAsync(node);
    }

    [Fact]
    public async Task The_null_error_of_an_activity_fails_an_untyped_DTFx_orchestration()
    {
        using Node node = await StartNodeAsync();
        await using DtfxApp app = DtfxApp.On(node.Endpoint, it => it.TaskHub = "default");
        app.Untyped("Measure", () => new Measure());
        app.Activity("Length", (string? text) => Task.FromResult(LengthOf(text)));
        await app.StartAsync(ErrorPropagationMode.UseFailureDetails);

        await app.BeginAsync("Measure", id: "own");
        await app.BeginAsync("Measure", id: "step");
        await AssertOnlyOwnErrorIsHeldAsync(node);
    }

    private static int LengthOf(string? text) => text!.Length;

    private static async Task<Node> StartNodeAsync()
    {
        Node node = await Node.StartAsync("--ephemeral");
        await node.AskAsync("hub", "set", "default", "--hold-on", "bugs");
        return node;
    }

    private static async Task AssertOnlyOwnErrorIsHeldAsync(Node node)
    {
        Assert.Equal("failed with System.NullReferenceException", (await InstanceError.OfAsync(node, "step")).Summary);
        Assert.Equal("held by System.NullReferenceException", (await InstanceError.OfAsync(node, "own")).Summary);
    }

    private sealed class Measure : TaskOrchestration
    {
        public override async Task<string> Execute(OrchestrationContext context, string input) => context.OrchestrationInstance.InstanceId == "own"
            ? $"{LengthOf(null)}"
            : $"{await context.ScheduleTask<int>("Length", "", [null])}";

        public override void RaiseEvent(OrchestrationContext context, string name, string input)
        {
        }

        public override string GetStatus() => "";
    }
}
