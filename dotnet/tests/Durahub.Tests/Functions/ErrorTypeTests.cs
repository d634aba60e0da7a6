using System.Text.Json.Nodes;

namespace Durahub.Tests.Functions;

/// <summary>The libraries for Node and Python send errors only as text, from which the provider takes their types.</summary>
public sealed class ErrorTypeTests
{
    [Theory]
    [InlineData("node")]
    [InlineData("python")]
    [InlineData("python2")]
    public async Task An_order_that_fails_with_the_error_of_a_step_has_it_as_its_cause(string app)
    {
        using Node node = await Node.StartAsync("--ephemeral");
        using FunctionsHost host = await FunctionsHost.StartAsync(app, node.ConnectionString());
        string account = Path.Combine(node.Folder, "declined");
        await host.BeginAsync("pays", "order", account);
        await host.BeginAsync("child-pays", "parent", account);
        await host.BeginAsync("throws", "other");
        await Task.WhenAll(host.EndAsync("order"), host.EndAsync("parent"), host.EndAsync("other"));

        string found = await node.AskAsync("instance", "list", "error:CardDeclined*", "--output", "json");
        Assert.Contains("\"order\"", found);
        Assert.Contains("\"parent\"", found);
        Assert.DoesNotContain("\"other\"", found);

        JsonNode step = (await node.RestAsync("hubs/default/orchestrations/order/steps"))["items"]![0]!;
        Assert.Equal("CardDeclined", (string?)step["errorType"]);
    }
}
