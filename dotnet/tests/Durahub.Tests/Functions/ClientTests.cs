using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using static Microsoft.Azure.WebJobs.Extensions.DurableTask.OrchestrationRuntimeStatus;

namespace Durahub.Tests.Functions;

/// <summary>Calls of the durable client that need an extension of the protocol to behave as on Azure Storage.</summary>
public sealed class ClientTests
{
    [Fact]
    public async Task The_custom_status_survives_continue_as_new()
    {
        await using LambdaApp app = await LambdaApp.StartAsync(async flow =>
        {
            flow.SignalEntity(LambdaApp.Box, "append", "waits");
            flow.SetCustomStatus($"last order {await WaitAsync(flow)}");
            flow.ContinueAsNew(null);
            return null;
        });
        await app.Client.RaiseEventAsync(await app.Client.StartNewAsync("Flow", "a"), "Go", eventData: "17");
        await Wait.UntilAsync(async () => (await app.Client.ReadEntityStateAsync<string>(LambdaApp.Box)).EntityState == "waits waits");
        Assert.Equal("last order 17", (string?)(await app.Client.GetStatusAsync("a")).CustomStatus);
    }

    [Fact]
    public async Task A_large_instance_can_be_listed_and_terminated()
    {
        string large = new('x', 5_000_000);
        await using LambdaApp app = await LambdaApp.StartAsync(WaitAsync, null, "--max-payload-bytes", "16MiB");
        string[] ids = ["before", "large", "next"];
        foreach (string id in ids)
        {
            await app.Client.StartNewAsync("Flow", id, id == "large" ? large : "");
        }

        var query = new OrchestrationStatusQueryCondition { ShowInput = false };
        var listed = new List<string>();
        do
        {
            OrchestrationStatusQueryResult page = await app.Client.ListInstancesAsync(query, default);
            listed.AddRange(page.DurableOrchestrationState.Select(it => it.InstanceId));
            query.ContinuationToken = page.ContinuationToken;
        }
        while (query.ContinuationToken is not null);
        Assert.Equal(ids, listed);

        await app.Client.TerminateAsync("large", "enough");
        await app.UntilAsync("large", Terminated);
    }

    [Fact]
    public async Task A_large_entity_can_be_read_and_listed()
    {
        string large = new('x', 5_000_000);
        await using LambdaApp app = await LambdaApp.StartAsync(WaitAsync, null, "--max-payload-bytes", "16MiB", "--worker-message-bytes", "40MiB");
        await app.Client.SignalEntityAsync(LambdaApp.Box, "append", operationInput: large);
        await Wait.UntilAsync(async () => (await app.Client.ReadEntityStateAsync<string>(LambdaApp.Box)).EntityState == large);
        Assert.Single((await app.Client.ListEntitiesAsync(new() { FetchState = true }, default)).Entities);
    }

    [Fact]
    public async Task A_purge_directly_after_a_termination_deletes_the_instance()
    {
        await using LambdaApp app = await LambdaApp.StartAsync(flow =>
        {
            Thread.Sleep(500);
            return WaitAsync(flow);
        });
        await app.UntilAsync(await app.Client.StartNewAsync("Flow", "a"), Running);
        await app.Client.TerminateAsync("a", "");
        Assert.Equal(1, (await app.Client.PurgeInstanceHistoryAsync("a")).InstancesDeleted);
    }

    [Fact]
    public async Task A_suspension_shows_its_reason()
    {
        await using LambdaApp app = await LambdaApp.StartAsync(WaitAsync);
        await app.UntilAsync(await app.Client.StartNewAsync("Flow", "a"), Running);
        await app.Client.SuspendAsync("a", "audit");
        Assert.Equal("audit", (string?)(await app.Client.GetStatusAsync("a")).Output);
    }

    [Fact]
    public async Task An_operation_may_have_an_empty_name()
    {
        await using LambdaApp app = await LambdaApp.StartAsync(WaitAsync);
        await app.Client.SignalEntityAsync(LambdaApp.Box, "", operationInput: "word");
        await Wait.UntilAsync(async () => (await app.Client.ReadEntityStateAsync<string>(LambdaApp.Box)).EntityState == "word");
    }

    private static async Task<object?> WaitAsync(IDurableOrchestrationContext flow) => await flow.WaitForExternalEvent<string>("Go");
}
