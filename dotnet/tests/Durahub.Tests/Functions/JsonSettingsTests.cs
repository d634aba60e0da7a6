using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Newtonsoft.Json;
using Newtonsoft.Json.Serialization;
using static Durahub.Tests.Functions.LambdaApp;

namespace Durahub.Tests.Functions;

/// <summary>The extension writes entity messages with the app's JSON settings. These must not change what a message means.</summary>
public sealed class JsonSettingsTests
{
    private static readonly Dictionary<string, JsonSerializerSettings> Settings = new()
    {
        ["dates without a time"] = new() { DateFormatString = "yyyy-MM-dd" },
        ["day before month"] = new() { DateFormatString = "dd/MM/yyyy HH:mm:ss" },
        ["snake case"] = Named(new SnakeCaseNamingStrategy()),
        ["kebab case"] = Named(new KebabCaseNamingStrategy()),
        ["references"] = new() { PreserveReferencesHandling = PreserveReferencesHandling.Objects, TypeNameHandling = TypeNameHandling.All },
    };

    public static TheoryData<string> Names => [.. Settings.Keys];

    [Theory]
    [MemberData(nameof(Names))]
    public async Task Delays_failures_and_locks_keep_their_meaning(string name)
    {
        Settings[name].DateParseHandling = DateParseHandling.None;
        await using LambdaApp app = await StartAsync(RunAsync, Settings[name]);
        await app.Client.SignalEntityAsync(Box, DateTime.UtcNow.AddMinutes(10), "append", operationInput: "early");
        await app.Client.SignalEntityAsync(Box, "append", operationInput: "client");
        await app.Client.StartNewAsync("Flow", "a");
        await Wait.UntilAsync(async () =>
            (await app.Client.GetStatusAsync("a")).RuntimeStatus is OrchestrationRuntimeStatus.Completed or OrchestrationRuntimeStatus.Failed);
        Assert.Equal("client FormatException failed locked last", $"{(await app.Client.GetStatusAsync("a")).Output}");
    }

    private static async Task<object?> RunAsync(IDurableOrchestrationContext flow)
    {
        flow.SignalEntity(Box, flow.CurrentUtcDateTime.AddMinutes(10), "append", "early");
        flow.SignalEntity(Box, new DateTime(2099, 1, 20, 0, 0, 0, DateTimeKind.Utc), "append", "early");
        await flow.CallEntityAsync(Box, "remind");
        flow.SignalEntity(Box, "append", (await ErrorOfAsync(flow.CallEntityAsync(Box, "throw")))?.GetType().Name);

        // The server makes this failure.
        flow.SignalEntity(Box, "append", await ErrorOfAsync(flow.CallEntityAsync(Box, "too large")) is null ? "succeeded" : "failed");
        using (await flow.LockAsync(Box))
        {
            await flow.CallEntityAsync(Box, "append", "locked");
        }

        return await flow.CallEntityAsync<string>(Box, "append", "last");
    }

    private static async Task<Exception?> ErrorOfAsync(Task call) => (await Task.WhenAny(call)).Exception?.InnerException;

    private static JsonSerializerSettings Named(NamingStrategy names)
    {
        names.OverrideSpecifiedNames = true;
        return new() { ContractResolver = new DefaultContractResolver { NamingStrategy = names } };
    }
}
