using DurableTask.Core;
using Microsoft.Azure.WebJobs;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Newtonsoft.Json;
using Newtonsoft.Json.Linq;
using RetryOptions = Microsoft.Azure.WebJobs.Extensions.DurableTask.RetryOptions;

namespace Durahub.TestHost;

/// <summary>The app for in-process .NET.</summary>
public static class InProcessApp
{
    private static readonly TimeSpan Moment = TimeSpan.FromMilliseconds(200);

    [NoAutomaticTrigger]
    public static async Task Client([DurableClient] IDurableClient client)
    {
        DateTime begin = DateTime.UtcNow.AddSeconds(-1);
        await client.StartNewAsync(nameof(Scenario), "client-done", new Input("event"));
        await client.StartNewAsync(nameof(Scenario), "client-stopped", new Input("event"));
        await client.RaiseEventAsync("client-done", "Go", "now");
        await client.TerminateAsync("client-stopped", "enough");
        var counter = new EntityId(nameof(Counter), "client");
        await client.SignalEntityAsync(counter, "add", 1);
        await client.SignalEntityAsync(counter, DateTime.Now + Moment, "add", 2);

        var ended = new OrchestrationStatusQueryCondition
        {
            InstanceIdPrefix = "client-",
            RuntimeStatus = [OrchestrationRuntimeStatus.Completed, OrchestrationRuntimeStatus.Terminated],
            ShowInput = false,
        };
        while ((await client.ListInstancesAsync(ended, default)).DurableOrchestrationState.Count() < 2
            || (await client.ReadEntityStateAsync<int>(counter)).EntityState < 3)
        {
            await Task.Delay(100);
        }

        IEnumerable<DurableOrchestrationStatus> listed = (await client.ListInstancesAsync(ended, default)).DurableOrchestrationState;
        PurgeHistoryResult purged = await client.PurgeInstanceHistoryAsync(begin, null, [OrchestrationStatus.Terminated]);
        App.ClientResult = JsonConvert.SerializeObject(new
        {
            listed = listed.OrderBy(it => it.InstanceId).Select(it => new { it.InstanceId, it.Input, it.Output }),
            purged = purged.InstancesDeleted,
            kept = await client.GetStatusAsync("client-done") is not null,
        });
    }

    [FunctionName(nameof(Scenario))]
    public static async Task<object?> Scenario([OrchestrationTrigger] IDurableOrchestrationContext context)
    {
        Input input = context.GetInput<Input>();
        if (input is { Scenario: "continue", Number: < 4 })
        {
            // Three generations end in one turn, and the fourth in a later one.
            context.SignalEntity(new EntityId(nameof(Counter), input.Key), "add", 1);
            if (input.Number == 3)
            {
                await EchoAsync(context, "between");
            }

            context.ContinueAsNew(input with { Number = input.Number + 1 }, preserveUnprocessedEvents: true);
            return null;
        }

        if (input.Scenario == "sequence")
        {
            return await App.SequenceAsync(input.Number, text => EchoAsync(context, text), () => context.CurrentUtcDateTime);
        }

        object? result = await RunAsync(context, input);
        await EchoAsync(context, "one more turn");
        return result;
    }

    [FunctionName(nameof(Interpret))]
    public static Task<List<string>> Interpret([OrchestrationTrigger] IDurableOrchestrationContext context)
    {
        ProgramInput input = context.GetInput<ProgramInput>();
        return new InProcessInterpreter(context, input).RunAsync(input.Steps);
    }

    [FunctionName(nameof(Order))]
    public static Task<string> Order([OrchestrationTrigger] IDurableOrchestrationContext context) => new InProcessOrder(context).RunAsync();

    [FunctionName(nameof(Refund))]
    public static Task Refund([OrchestrationTrigger] IDurableOrchestrationContext context) =>
        context.CallActivityAsync(nameof(Book), new Booking((string)context.GetInput<JObject>()["instanceId"]!, "refund"));

    [FunctionName(nameof(Subscribe))]
    public static Task<string[]> Subscribe([OrchestrationTrigger] IDurableOrchestrationContext context) => new InProcessSubscription(context).RunAsync();

    [FunctionName(nameof(Book))]
    public static Task<string> Book([ActivityTrigger] Booking booking) => App.Books.BookAsync(booking);

    [FunctionName(nameof(Echo))]
    public static string? Echo([ActivityTrigger] string? text) => text;

    [FunctionName(nameof(Flaky))]
    public static int Flaky([ActivityTrigger] Input input) => App.Flaky(input);

    [FunctionName(nameof(Pay))]
    public static string Pay([ActivityTrigger] string account) => Bank.Pay(account);

    [FunctionName(nameof(Work))]
    public static Task<string> Work([ActivityTrigger] string key) => App.WorkAsync(key);

    [FunctionName(nameof(Counter))]
    public static async Task Counter([EntityTrigger] IDurableEntityContext context)
    {
        switch (context.OperationName)
        {
            case "add":
                context.SetState(context.GetState<int>() + context.GetInput<int>());
                context.Return(context.GetState<int>());
                break;
            case "get":
                context.Return(context.GetState<int>());
                break;
            case "work":
                await App.WorkAsync(context.GetInput<string>());
                context.SetState(context.GetState<int>() + 1);
                break;
            case "work-and-delete":
                await App.WorkAsync(context.GetInput<string>());
                context.DeleteState();
                break;
            case "forward":
                var other = new EntityId(nameof(Counter), context.GetInput<string>());
                context.SignalEntity(other, "add", 1);
                context.SignalEntity(other, DateTime.UtcNow + Moment, "add", 2);
                break;
            case "start":
                context.StartNewOrchestration(nameof(Scenario), new Input("identity"), context.GetInput<string>());
                break;
            case "delete":
                context.DeleteState();
                break;
            default:
                throw new InvalidDataException("the account is closed");
        }
    }

    private static async Task<object?> RunAsync(IDurableOrchestrationContext context, Input input)
    {
        var counter = new EntityId(nameof(Counter), input.Key);
        var other = new EntityId(nameof(Counter), input.Key + "-other");
        var twice = new RetryOptions(TimeSpan.FromMilliseconds(10), 2);
        switch (input.Scenario)
        {
            case "activities":
                string?[] texts = ["Grüße 🌍", App.DateLike, "", null];
                return await Task.WhenAll(texts.Select(text => EchoAsync(context, text)));
            case "retries":
                return new object[]
                {
                    await context.CallActivityWithRetryAsync<int>(nameof(Flaky), twice, input with { Number = 1 }),
                    await CatchAsync(context.CallActivityWithRetryAsync<int>(nameof(Flaky), twice, new Input("", "never", 9))),
                };
            case "throws":
                await EchoAsync(context, "before");
                throw new InvalidOperationException("out of stock");
            case "flaky":
                return new[]
                {
                    await context.CallActivityAsync<int>(nameof(Flaky), new Input("", input.Key + "-first")),
                    await context.CallActivityAsync<int>(nameof(Flaky), input with { Number = 1 }),
                };
            case "timers":
                DateTime due = context.CurrentUtcDateTime + Moment;
                using (var cancel = new CancellationTokenSource())
                {
                    await Task.WhenAny(context.CreateTimer(due, default), context.CreateTimer(due.AddDays(2), cancel.Token));
                    cancel.Cancel();
                }

                return context.CurrentUtcDateTime >= due;
            case "identity":
                string identity = $"{context.NewGuid()} {context.CurrentUtcDateTime.Ticks}";
                return new { isStable = await EchoAsync(context, identity) == identity, context.Version };
            case "event":
                await (App.IsChanged ? context.CreateTimer(context.CurrentUtcDateTime, default) : EchoAsync(context, "before"));
                context.SetCustomStatus(new { step = "waiting" });
                return await context.WaitForExternalEvent<string>("Go");
            case "children":
                return new[]
                {
                    await context.CallSubOrchestratorAsync<object>(nameof(Scenario), new Input("identity")),
                    await CatchAsync(context.CallSubOrchestratorAsync(nameof(Scenario), new Input("throws"))),
                };
            case "child-retry":
                return await context.CallSubOrchestratorWithRetryAsync<string>(nameof(Scenario), twice, input.Key, new Input("event"));
            case "continue":
                return new object[] { await CountAsync(context, counter, 4), await context.WaitForExternalEvent<string>("Go") };
            case "entities":
                counter = new EntityId(nameof(Counter), App.DateLike);
                context.SignalEntity(counter, "add", 2);
                return new object[]
                {
                    await context.CallEntityAsync<int>(counter, "add", 5),
                    await CatchAsync(context.CallEntityAsync(counter, "fail")),
                    await context.CallEntityAsync<int>(counter, "delete"),
                    await context.CallEntityAsync<int>(counter, "get"),
                };
            case "signals":
                context.SignalEntity(other, context.CurrentUtcDateTime + Moment, "add", 4);
                context.SignalEntity(other, context.CurrentUtcDateTime.AddDays(5), "add", 8);
                await context.CallEntityAsync(counter, "forward", other.EntityKey);
                await context.CallEntityAsync(counter, "start", input.Key + "-started");
                return await CountAsync(context, other, 7);
            case "locks":
                counter = new EntityId(nameof(Counter), "2025-01-02T03:04:05.000Z");
                await TransferAsync(context, counter, other);
                return await TransferAsync(context, counter, other);
            case "http":
                DurableHttpResponse response = await context.CallHttpAsync(HttpMethod.Get, new Uri(input.Key));
                return $"{(int)response.StatusCode} {response.Content}";
            case "traced":
                context.SignalEntity(counter, "add", 1);
                await context.CallEntityAsync(counter, "get");
                return await context.CallSubOrchestratorAsync<object>(nameof(Scenario), new Input("timers"));
            case "work":
                return await context.CallActivityAsync<string>(nameof(Work), input.Key);
            case "payout":
                return await Bank.ReceiptAsync(context.CallActivityAsync<string>(nameof(Pay), input.Key));
            case "newer":
                return await context.CallActivityAsync<string>(nameof(NewerFunctions.Insure), input.Key);
            case "locked-work":
                using (await context.LockAsync(counter))
                {
                    return await context.CallEntityAsync<object>(counter, "work", input.Key);
                }

            case "transfer":
                await TransferAsync(context, Account(input.Number), Account((input.Number * 7) + 3), input.Number);
                return await context.CallActivityAsync<string>(nameof(Work), input.Key);
            default:
                throw new ArgumentException($"There is no scenario {input.Scenario}.");
        }
    }

    private static EntityId Account(int number) => new(nameof(Counter), $"account-{number % 20}");

    private static Task<string?> EchoAsync(IDurableOrchestrationContext context, string? text) =>
        context.CallActivityAsync<string?>(nameof(Echo), text);

    private static async Task<int[]> TransferAsync(IDurableOrchestrationContext context, EntityId from, EntityId to, int amount = 10)
    {
        using (await context.LockAsync(from, to))
        {
            return await Task.WhenAll(context.CallEntityAsync<int>(from, "add", -amount), context.CallEntityAsync<int>(to, "add", amount));
        }
    }

    /// <summary>Waits until signals have brought a counter to a value.</summary>
    private static async Task<int> CountAsync(IDurableOrchestrationContext context, EntityId counter, int value)
    {
        int count;
        while ((count = await context.CallEntityAsync<int>(counter, "get")) < value)
        {
            await context.CreateTimer(context.CurrentUtcDateTime + Moment, default);
        }

        return count;
    }

    private static async Task<object> CatchAsync(Task step)
    {
        try
        {
            await step;
            return "no error";
        }
        catch (Exception error)
        {
            return new[] { error.GetType().Name, error.Message, error.InnerException?.GetType().Name };
        }
    }

    private sealed class InProcessSubscription(IDurableOrchestrationContext context)
        : SubscriptionProgram(context.InstanceId, context.GetInput<Subscription>(), App.HasBug)
    {
        protected override Task<string> CallAsync(Booking booking) => context.CallActivityAsync<string>(nameof(Book), booking);

        protected override Task<string> MessageAsync() => context.WaitForExternalEvent<string>("Message");

        protected override Task TimerAsync(DateTime due, CancellationToken cancellation) => context.CreateTimer(due, cancellation);

        protected override void ContinueAsNew(Subscription subscription) => context.ContinueAsNew(subscription, preserveUnprocessedEvents: true);
    }

    private sealed class InProcessOrder(IDurableOrchestrationContext context) : OrderProgram(context.InstanceId)
    {
        protected override Task<string> CallAsync(Booking booking) => context.CallActivityAsync<string>(nameof(Book), booking);

        protected override Task CallTwiceAsync(string child) =>
            context.CallSubOrchestratorWithRetryAsync(nameof(Order), new RetryOptions(Backoff, 2), child, null);

        protected override Task EventAsync(string name) => context.WaitForExternalEvent(name);

        protected override Task TimerAsync(TimeSpan time, CancellationToken cancellation) => context.CreateTimer(context.CurrentUtcDateTime + time, cancellation);
    }
}
