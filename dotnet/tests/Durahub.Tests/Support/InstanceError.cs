using System.Text.Json.Nodes;

namespace Durahub.Tests.Support;

/// <summary>The error that holds an instance, or with which it has failed.</summary>
public sealed record InstanceError(bool IsHeld, string Type, string Message)
{
    public string Summary => $"{(IsHeld ? "held by" : "failed with")} {Type}";

    /// <summary>Waits until an instance of the default task hub has such an error.</summary>
    public static async Task<InstanceError> OfAsync(Node node, string id)
    {
        JsonNode instance = null!;
        await Wait.UntilAsync(async () =>
        {
            instance = await node.RestAsync($"hubs/default/orchestrations/{id}");
            return (instance["hold"] ?? instance["failure"]) is not null;
        });
        JsonNode failure = (instance["hold"] ?? instance)["failure"]!;
        return new(instance["hold"] is not null, $"{failure["errorType"]}", $"{failure["errorMessage"]}");
    }
}
