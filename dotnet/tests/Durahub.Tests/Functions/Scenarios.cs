using System.Text.Json;
using System.Text.Json.Nodes;
using Answer = Durahub.Tests.Functions.FunctionsHost.Answer;

namespace Durahub.Tests.Functions;

/// <summary>
/// Drives the scenarios of an app through the management API. A scenario asserts nothing. It notes what it sees, and
/// <see cref="AppTests"/> compares this with what Microsoft's provider has answered.
/// </summary>
public sealed class Scenarios(FunctionsHost host, string app, string taskHub)
{
    /// <summary>This scenario purges by status, so it runs after the others.</summary>
    public const string Last = "client";

    private static readonly string[] Changing =
        ["createdTime", "lastUpdatedTime", "lastOperationTime", "Timestamp", "ScheduledTime", "ParentTraceContext", "Generation"];

    private readonly JsonObject seen = [];

    /// <summary>The scenarios that the library of an app can run.</summary>
    public static IEnumerable<string> Of(string app) =>
    [
        "activities", "retries", "throws", "timers", "identity", "children", "continue", "entities", "http", "traced",
        "event", "terminate", "rewind", "query", "entity-api", Last,
        .. app == "python" ? [] : new[] { "signals", "locks" },
        .. app == "isolated" ? [] : new[] { "child-retry" },
    ];

    public async Task<JsonObject> RunAsync(string name)
    {
        await (name switch
        {
            "http" => RunToEndAsync(name, host.Address + "/hello"),
            "continue" => ContinueAsync(),
            "signals" => SignalsAsync(),
            "traced" => TracedAsync(),
            "event" => EventAsync(),
            "terminate" => TerminateAsync(),
            "child-retry" => ChildRetryAsync(),
            "rewind" => RewindAsync(),
            "query" => QueryAsync(),
            "entity-api" => EntityApiAsync(),
            Last => ClientAsync(),
            _ => RunToEndAsync(name),
        });
        return seen;
    }

    /// <summary>Removes what differs between two runs: times, trace ids, and the stack traces after the first line of an error.</summary>
    private static JsonNode? Stable(JsonNode? node) => node switch
    {
        JsonObject fields => new JsonObject(fields.Where(it => !Changing.Contains(it.Key)).Select(it => KeyValuePair.Create(it.Key, Stable(it.Value)))),
        JsonArray items => new JsonArray([.. items.Select(Stable)]),
        JsonValue value when value.TryGetValue(out string? text) => text.Split('\n')[0],
        _ => node?.DeepClone(),
    };

    private void Note(string what, Answer answer) => seen[what] = new JsonArray(answer.Code, Stable(answer.Body));

    private void Note(string what, object? value) => seen[what] = Stable(JsonSerializer.SerializeToNode(value));

    private void NoteEnd(string what, Answer answer) => Note(what, new object?[] { answer.Status, answer.Output });

    private async Task RunToEndAsync(string scenario, string? key = null)
    {
        await host.BeginAsync(scenario, scenario, key);
        NoteEnd("end", await host.EndAsync(scenario));
    }

    private async Task ContinueAsync()
    {
        await host.BeginAsync("continue", "continue");

        // The .NET apps carry the event to their last generation.
        if (app is "in-process" or "isolated")
        {
            await host.PostAsync("instances/continue/raiseEvent/Go", "early");
        }

        Note("end", await host.EndAsync("continue"));
    }

    private async Task SignalsAsync()
    {
        await RunToEndAsync("signals");
        if (app != "node")
        {
            Answer started = await host.EndAsync("signals-started");
            NoteEnd("started by an entity", started);
            Note("its parent", (string?)started.Body!["parentInstanceId"]);
        }
    }

    private async Task TracedAsync()
    {
        const string Trace = "0af7651916cd43dd8448eb211c80319c";
        await host.SendAsync(
            HttpMethod.Post, "orchestrators/Scenario/traced", host.Input("traced", "traced"), ("traceparent", $"00-{Trace}-b7ad6b7169203331-01"));
        NoteEnd("end", await host.EndAsync("traced"));

        // Each turn must continue the same span, or the spans of its steps would have no parent.
        JsonArray spans = (await host.GetAsync($"/spans/{Trace}")).Body!.AsArray();
        string NameOf(JsonNode? id) => (string?)spans.FirstOrDefault(it => JsonNode.DeepEquals(it!["id"], id))?["name"] ?? "none";
        Note("spans", spans.Select(it => $"{it!["name"]} < {NameOf(it["parent"])}").Distinct().Order(StringComparer.Ordinal));
    }

    private async Task EventAsync()
    {
        // A client follows the URLs of the response.
        JsonNode urls = (await host.BeginAsync("event", "event")).Body!;
        string Url(string name) => urls[name]!.ToString().Replace("{text}", "why").Replace("{eventName}", "Go");
        Note("waiting", await host.WaitingAsync("event"));
        Note("second start", (await host.PostAsync("orchestrators/Scenario/event", host.Input("event", "event"))).Code);
        Note("suspend", await host.PostAsync(Url("suspendPostUri")));
        await host.UntilAsync(Url("statusQueryGetUri"), it => it.Status == "Suspended");
        Note("raise", await host.PostAsync(Url("sendEventPostUri"), "yes"));
        Note("still suspended", (await host.GetAsync(Url("statusQueryGetUri"))).Status);
        Note("resume", await host.PostAsync(Url("resumePostUri")));
        Note("end", await host.EndAsync("event"));
        Note("raise after the end", await host.PostAsync(Url("sendEventPostUri"), "late"));
        Note("raise for nobody", await host.PostAsync("instances/nobody/raiseEvent/Go", "lost"));
        Note("status of nobody", await host.GetAsync("instances/nobody"));
    }

    private async Task TerminateAsync()
    {
        await host.BeginAsync("event", "terminate");
        await host.WaitingAsync("terminate");
        Note("terminate", await host.PostAsync("instances/terminate/terminate?reason=enough"));
        NoteEnd("end", await host.EndAsync("terminate"));
        Note("restart", (await host.PostAsync("instances/terminate/restart?restartWithNewInstanceId=false")).Code);
        await host.WaitingAsync("terminate");
        await host.PostAsync("instances/terminate/raiseEvent/Go", "again");
        Note("end of the restart", await host.EndAsync("terminate"));
        Note("history", (await host.GetAsync("instances/terminate?showHistory=true&showHistoryOutput=true&showInput=false")).Body!["historyEvents"]);
        Note("purge", await host.SendAsync(HttpMethod.Delete, "instances/terminate"));
        Note("after the purge", await host.GetAsync("instances/terminate"));
    }

    /// <summary>The server makes the failure of a terminated child. The library must still retry.</summary>
    private async Task ChildRetryAsync()
    {
        await host.BeginAsync("child-retry", "child-retry", "retried");
        JsonNode first = (await host.WaitingAsync("retried")).Body!["createdTime"]!;

        // The API has times in whole seconds.
        await Task.Delay(1000);
        await host.PostAsync("instances/retried/terminate?reason=enough");
        await Wait.UntilAsync(async () =>
            (await host.GetAsync("instances/child-retry")).Status == "Failed"
            || (await host.GetAsync("instances/retried") is { Status: "Running" } child && !JsonNode.DeepEquals(child.Body!["createdTime"], first)));
        await host.PostAsync("instances/retried/raiseEvent/Go", "second attempt");
        NoteEnd("end", await host.EndAsync("child-retry"));
    }

    private async Task RewindAsync()
    {
        await host.BeginAsync("flaky", "rewind");
        NoteEnd("failure", await host.EndAsync("rewind"));
        Note("rewind", await host.PostAsync("instances/rewind/rewind?reason=mended"));
        NoteEnd("end", await host.UntilAsync("instances/rewind", it => it.Status == "Completed"));
        Note("second rewind", (await host.PostAsync("instances/rewind/rewind?reason=mended")).Code);
    }

    private async Task QueryAsync()
    {
        foreach ((string id, string scenario) in new[] { ("query-1", "identity"), ("query-2", "throws"), ("query-3", "identity") })
        {
            await host.BeginAsync(scenario, id);
            await host.EndAsync(id);
        }

        const string Query = "instances?instanceIdPrefix=query-&runtimeStatus=Completed&showInput=false&top=1";
        var found = new List<JsonNode?>();
        for (Answer page = await host.GetAsync(Query); ; page = await host.SendAsync(HttpMethod.Get, Query, header: ("x-ms-continuation-token", page.ContinuationToken)))
        {
            found.AddRange(page.Body!.AsArray());
            if (page.ContinuationToken is null or "" or "bnVsbA==")
            {
                break;
            }
        }

        Note("pages", found.OrderBy(it => (string?)it!["instanceId"]));
        Note("too early", await host.GetAsync("instances?instanceIdPrefix=query-&createdTimeTo=2020-01-01T00:00:00Z"));
        Note("purge too early", await host.SendAsync(HttpMethod.Delete, "instances?createdTimeFrom=2019-01-01T00:00:00Z&createdTimeTo=2020-01-01T00:00:00Z"));
        Note("start and wait", await host.PostAsync("orchestrators/Scenario/waited?timeout=80&pollingInterval=1", host.Input("identity", "")));
        Note("start and time out", (await host.PostAsync("orchestrators/Scenario/late?timeout=1&pollingInterval=1", host.Input("event", ""))).Code);
    }

    private async Task EntityApiAsync()
    {
        Note("before", await host.GetAsync("entities/Counter/api"));

        // Python 1.x expects an input that is encoded twice.
        Note("signal", await host.PostAsync("entities/Counter/api?op=add", app == "python" ? "3" : 3));
        Note("state", await host.UntilAsync("entities/Counter/api", it => it.Code == 200));
        JsonArray all = (await host.GetAsync("entities/Counter?fetchState=true")).Body!.AsArray();
        Note("list", all.Where(it => (string?)it!["entityId"]!["key"] == "api"));
    }

    private async Task ClientAsync()
    {
        // The client purges what was terminated from a second before its start.
        await Task.Delay(1000);
        JsonNode? results = (await host.GetAsync("/client")).Body;
        foreach ((string name, JsonNode? value) in results as JsonObject ?? throw new InvalidOperationException($"The client has failed: {results}"))
        {
            Note(name, value);
        }

        Note("client factory", await host.GetAsync($"/factory/{taskHub}/identity"));
    }
}
