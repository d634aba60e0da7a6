using System.Text.RegularExpressions;
using DurableTask.Core.History;
using Durahub.DurableTask;

namespace Durahub.Tests.Functions;

/// <summary>The manual's handlers for Node and Python, whose libraries encode the input of an activity once more.</summary>
public sealed class HandlerTests
{
    [Theory]
    [InlineData("node")]
    [InlineData("python")]
    [InlineData("python2")]
    public async Task A_refund_gets_the_same_string_or_object_as_its_charge(string app)
    {
        using Node node = await Node.StartAsync("--ephemeral");
        await node.AskAsync("hub", "rule", "default", "--orchestration", "Scenario", "--on-cancel", "UndoOrder", "--undoes");
        using FunctionsHost host = await FunctionsHost.StartAsync(app, node.ConnectionString());
        await host.BeginAsync("charges", "order", "key-7");
        await host.WaitingAsync("order");

        await node.AskAsync("instance", "cancel", "order");
        await host.EndAsync("order");
        string handler = $"{(await node.RestAsync("hubs/default/orchestrations/order"))["ending"]!["handlerInstanceId"]}";

        using var service = new DurahubOrchestrationService(node.ConnectionString());
        async Task<IEnumerable<string?>> ResultsAsync(string id) => (await service.GetHistoryAsync(id)).OfType<TaskCompletedEvent>().Select(it => it.Result);
        string[] payments = ["\"key-7\"", "\"1234\"", """{"key":"key-7","amount":5}"""];
        Assert.Equal(payments, (await ResultsAsync("order")).Take(3));
        Assert.Equal(payments, (await ResultsAsync(handler)).Reverse());
    }

    [Theory]
    [InlineData("javascript", "handler.mjs")]
    [InlineData("python", "handler.py")]
    public void The_manual_has_the_tested_code(string language, string file)
    {
        string manual = File.ReadAllText(Path.Combine(Setup.Sources, "../../docs/functions-handlers.md"));
        string code = Regex.Match(manual, $"```{language}\n(.*?)```", RegexOptions.Singleline).Groups[1].Value;
        Assert.Equal(File.ReadAllText(Path.Combine(Setup.Sources, "apps", file)).Split("\n\n", 2)[1], code);
    }
}
