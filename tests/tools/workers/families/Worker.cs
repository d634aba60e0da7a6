// The payouts of run.py: `dotnet run --file Worker.cs ENDPOINT`. The handler is that of docs/cancel.md, line by line.
#:package Microsoft.DurableTask.Worker.Grpc@1.28.0
#:package Microsoft.Extensions.Hosting@8.0.1
#:property PublishAot=false
#:property NuGetAudit=false

using System.Text.Json.Nodes;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Worker;
using Microsoft.Extensions.Hosting;

var undo = new Dictionary<string, string> { ["reserve"] = "release", ["charge"] = "refund" };

HostApplicationBuilder builder = Host.CreateEmptyApplicationBuilder(null);
builder.Services.AddDurableTaskWorker(worker => worker.UseGrpc($"http://{args[0]}").AddTasks(tasks => tasks
    .AddActivityFunc<string, bool>("statement", (_, seller) => Statement(seller))
    .AddActivityFunc<Transfer>("reserve", (_, transfer) => Book("reserve", transfer.Key, transfer.Seller))
    .AddActivityFunc<string>("release", (_, key) => Book("release", key))
    .AddActivityFunc<Transfer, string>("charge", (_, transfer) => Charge(transfer))
    .AddActivityFunc<string, string>("refund", (_, key) => RefundAsync(key))
    .AddOrchestratorFunc<string, string>("payout", PayoutAsync)
    .AddOrchestratorFunc<string[], string[]>("run", RunAsync)
    .AddOrchestratorFunc<JsonObject>("undo_order", UndoOrderAsync)));
await builder.Build().StartAsync();
Console.WriteLine("started");
await Console.OpenStandardInput().CopyToAsync(Stream.Null);

static bool HasSignal(string name) => File.Exists(Path.Join(Environment.GetEnvironmentVariable("SIGNALS"), name));

static void Book(params string[] words) => Console.WriteLine($"ledger {string.Join(' ', words)}");

static bool Statement(string seller) =>
    HasSignal($"bad-data-{seller}") ? throw new FormatException("the statement has no currency") : HasSignal($"large-{seller}");

static string Charge(Transfer transfer)
{
    Book("charge", transfer.Key, transfer.Seller);
    return HasSignal($"no-answer-{transfer.Seller}") ? throw new TimeoutException("the bank does not answer") : transfer.Key;
}

static async Task<string> RefundAsync(string key)
{
    if (HasSignal("no-refunds"))
    {
        throw new IOException("the bank is down");
    }

    while (HasSignal($"slow-{key}"))
    {
        await Task.Delay(50);
    }

    Book("refund", key);
    return key;
}

static async Task<string> PayoutAsync(TaskOrchestrationContext context, string seller)
{
    bool isLarge = await context.CallActivityAsync<bool>("statement", seller);
    await context.CallActivityAsync("reserve", new Transfer(context.NewGuid().ToString(), seller));
    if (isLarge)
    {
        await context.WaitForExternalEvent<bool>("approval");
    }

    return await context.CallActivityAsync<string>("charge", new Transfer(context.NewGuid().ToString(), seller));
}

static Task<string[]> RunAsync(TaskOrchestrationContext context, string[] sellers) => Task.WhenAll(sellers.Select(seller =>
    context.CallSubOrchestratorAsync<string>("payout", seller, new SubOrchestrationOptions(instanceId: $"payout-{seller}"))));

static IEnumerable<JsonNode> AllSteps(JsonNode parent) =>
    (parent["steps"]?.AsArray() ?? []).SelectMany(step => AllSteps(step!).Prepend(step!));

async Task UndoOrderAsync(TaskOrchestrationContext context, JsonObject end)
{
    List<string> left = (int)end["omittedSteps"]! > 0 || (bool)end["wasRepaired"]! ? ["unknown steps"] : [];
    foreach (JsonNode step in AllSteps(end).Reverse())
    {
        string name = (string)step["name"]!;
        if (!undo.TryGetValue(name, out string? opposite))
        {
            continue;
        }

        if (step["omitted"]?.AsArray().Any(part => (string?)part == "input") == true)
        {
            left.Add(name);
            continue;
        }

        try
        {
            // This SDK wraps the input of an activity in an array.
            await context.CallActivityAsync(opposite, (string)step["input"]![0]!["Key"]!);
        }
        catch (TaskFailedException)
        {
            left.Add(name);
        }
    }

    if (left.Count > 0)
    {
        throw new InvalidOperationException($"a person must undo the rest of this order: {string.Join(", ", left)}");
    }
}

internal sealed record Transfer(string Key, string Seller);
