using System.Text.Json.Nodes;
using Durahub.Tests.Functions;

namespace Durahub.Tests.RandomPrograms;

/// <summary>Reads what an app can see of its programs: instances, entities and the runs of activities.</summary>
public static class Observation
{
    /// <summary>Returns each value by its id and its field. A null value is left out, except the state of an entity.</summary>
    public static async Task<Dictionary<(string Id, string Field), string>> ReadAsync(FunctionsHost host, string prefix)
    {
        var values = new Dictionary<(string, string), string>();
        foreach (JsonNode instance in await ListAsync(host, $"instances?instanceIdPrefix={prefix}&showInput=true"))
        {
            foreach (string field in new[] { "name", "runtimeStatus", "input", "output", "customStatus", "parentInstanceId" })
            {
                if (instance[field] is { } value)
                {
                    // After its first line, an error has a stack trace.
                    values[($"{instance["instanceId"]}", field)] = value is JsonValue ? $"{value}".Split('\n')[0] : value.ToJsonString();
                }
            }
        }

        // By default, the list ends at the host's time, and the test moves the server's clock beyond it.
        foreach (JsonNode entity in await ListAsync(host, "entities/Counter?fetchState=true&lastOperationTimeTo=2100-01-01T00:00:00Z"))
        {
            values[($"{entity["entityId"]!["key"]}", "state")] = entity["state"]?.ToJsonString() ?? "null";
        }

        foreach ((string key, JsonNode? runs) in (await host.GetAsync("/attempts")).Body!.AsObject())
        {
            values[(key, "runs")] = $"{runs}";
        }

        return values;
    }

    private static async Task<List<JsonNode>> ListAsync(FunctionsHost host, string query)
    {
        var items = new List<JsonNode>();
        string? token = null;
        do
        {
            FunctionsHost.Answer page = await host.SendAsync(
                HttpMethod.Get, query + "&top=1000", header: token is null ? null : ("x-ms-continuation-token", token));
            Assert.True(page.Code == 200, page.ToString());
            items.AddRange(page.Body!.AsArray()!);
            token = page.ContinuationToken;
        }
        while (token is not (null or "" or "bnVsbA=="));
        return items;
    }
}
