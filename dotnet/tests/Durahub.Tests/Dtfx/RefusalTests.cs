using DurableTask.Core;
using DurableTask.Core.Exceptions;
using Durahub.DurableTask;

namespace Durahub.Tests.Dtfx;

/// <summary>What the server refuses, and why. Each theory also runs with the server of the last release.</summary>
public sealed class RefusalTests
{
    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_start_replaces_exactly_the_statuses_outside_its_dedupe_list(bool isPrevious)
    {
        using Node node = await StartAsync(isPrevious);
        await using var app = DtfxApp.On(node.Endpoint, options => options.TaskHub = "default");
        OrchestrationStatus[] ended = [OrchestrationStatus.Completed, OrchestrationStatus.Terminated];
        Task<OrchestrationInstance> BeginAsync(int input) => app.Client.CreateOrchestrationInstanceAsync("Any", "", "a", input, null, ended);
        await BeginAsync(1);
        await app.Client.TerminateInstanceAsync(await BeginAsync(2));
        Exception refusal = await Assert.ThrowsAsync<OrchestrationAlreadyExistsException>(() => BeginAsync(3));
        Assert.Equal("INSTANCE_EXISTS", DurahubException.ReasonOf(refusal));
        Assert.Equal("2", (await app.EndAsync("a")).Input);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_missing_instance_is_no_missing_task_hub(bool isPrevious)
    {
        using Node node = await StartAsync(isPrevious);
        await using var app = DtfxApp.On(node.Endpoint);
        Task RaiseAsync() => app.Client.RaiseEventAsync(new() { InstanceId = "my task hub" }, "Go", 1);
        Exception refusal = await Assert.ThrowsAsync<DurahubException>(RaiseAsync);
        Assert.Equal("TASK_HUB_NOT_FOUND", DurahubException.ReasonOf(refusal));
        await app.Service.CreateIfNotExistsAsync();
        await RaiseAsync();
    }

    private static async Task<Node> StartAsync(bool isPrevious)
    {
        var node = new Node { Program = isPrevious ? Setup.PreviousDurahub : Setup.Durahub };
        await node.RunAsync();
        return node;
    }
}
