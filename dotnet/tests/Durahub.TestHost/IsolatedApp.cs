using System.Text.Json;
using System.Text.Json.Nodes;
using Microsoft.Azure.WebJobs;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Client;
using Microsoft.DurableTask.Entities;
using Microsoft.DurableTask.Worker;
using Microsoft.DurableTask.Worker.Grpc;
using Microsoft.Extensions.DependencyInjection;
using OrchestrationRuntimeStatus = Microsoft.DurableTask.Client.OrchestrationRuntimeStatus;

namespace Durahub.TestHost;

/// <summary>The app for isolated .NET. Its stubs pass the extension's protobuf to the SDK, as the isolated worker does.</summary>
public static class IsolatedApp
{
    private static readonly TimeSpan Moment = TimeSpan.FromMilliseconds(200);
    private static readonly JsonSerializerOptions Json = new(JsonSerializerDefaults.Web);
    private static readonly ExtendedSessionsCache Sessions = new();
    private static readonly IServiceProvider Services = new ServiceCollection()
        .AddLogging()
        .AddSingleton(new DurableTaskWorkerOptions { EnableEntitySupport = true })
        .BuildServiceProvider();

    [NoAutomaticTrigger]
    public static async Task Client([DurableClient] string binding)
    {
        IServiceCollection services = new ServiceCollection().AddLogging();
        services.AddDurableTaskClient(builder => builder
            .UseGrpc(JsonNode.Parse(binding)!["rpcBaseUrl"]!.ToString())
            .Configure(options => options.EnableEntitySupport = true));
        DurableTaskClient client = services.BuildServiceProvider().GetRequiredService<DurableTaskClient>();

        DateTimeOffset begin = DateTimeOffset.UtcNow.AddSeconds(-1);
        var tags = new Dictionary<string, string> { ["tenant"] = "a" };
        var start = new StartOrchestrationOptions("client-done", DateTimeOffset.Now + Moment) { Tags = tags, Version = "1" };
        await client.ScheduleNewOrchestrationInstanceAsync(nameof(Scenario), new Input("event"), start);
        await client.ScheduleNewOrchestrationInstanceAsync(nameof(Scenario), new Input("event"), new StartOrchestrationOptions("client-stopped"));
        await client.WaitForInstanceStartAsync("client-done");
        await client.RaiseEventAsync("client-done", "Go", "now");
        await client.TerminateInstanceAsync("client-stopped", "enough");
        var counter = new EntityInstanceId(nameof(Counter), "client");
        await client.Entities.SignalEntityAsync(counter, "Add", 1);
        await client.Entities.SignalEntityAsync(counter, "Add", 2, new SignalEntityOptions { SignalTime = DateTimeOffset.Now + Moment });

        OrchestrationMetadata done = await client.WaitForInstanceCompletionAsync("client-done", getInputsAndOutputs: true);
        await client.WaitForInstanceCompletionAsync("client-stopped");
        while ((await client.Entities.GetEntityAsync<int>(counter))?.State is null or < 3)
        {
            await Task.Delay(100);
        }

        OrchestrationRuntimeStatus[] terminated = [OrchestrationRuntimeStatus.Terminated];
        var listed = client.GetAllInstancesAsync(new OrchestrationQuery(begin, Statuses: terminated)).ToBlockingEnumerable().ToList();
        PurgeResult purged = await client.PurgeAllInstancesAsync(new PurgeInstancesFilter(begin, Statuses: terminated));
        App.ClientResult = JsonSerializer.Serialize(new
        {
            done = new { done.SerializedOutput, done.Tags },
            listed = listed.Select(it => it.InstanceId),
            purged = purged.PurgedInstanceCount,
            kept = await client.GetInstanceAsync("client-done") is not null,
            failure = (await client.GetInstanceAsync("throws", getInputsAndOutputs: true))?.FailureDetails?.ToString(),
            history = (await client.GetOrchestrationHistoryAsync("locks")).Select(it => it.EventType.ToString())
                .Where(type => !type.StartsWith("Orchestrator", StringComparison.Ordinal)),
        });
    }

    [FunctionName(nameof(Scenario))]
    public static Task<string> Scenario([OrchestrationTrigger] string request) =>
        LanguageWorker.RunAsync(() => GrpcOrchestrationRunner.LoadAndRun(request, new Orchestrator(), Sessions, Services));

    [FunctionName(nameof(Interpret))]
    public static Task<string> Interpret([OrchestrationTrigger] string request) =>
        LanguageWorker.RunAsync(() => GrpcOrchestrationRunner.LoadAndRun(request, new Interpreter(), Sessions, Services));

    [FunctionName(nameof(Order))]
    public static Task<string> Order([OrchestrationTrigger] string request) => LanguageWorker.RunAsync(() =>
        GrpcOrchestrationRunner.LoadAndRun<object, string>(request, async (context, _) => await new IsolatedOrder(context).RunAsync(), Services));

    [FunctionName(nameof(Refund))]
    public static Task<string> Refund([OrchestrationTrigger] string request) => LanguageWorker.RunAsync(() =>
        GrpcOrchestrationRunner.LoadAndRun<JsonNode, string>(
            request, (context, end) => context.CallActivityAsync<string?>(nameof(Book), new Booking((string)end!["instanceId"]!, "refund")), Services));

    [FunctionName(nameof(Subscribe))]
    public static Task<string> Subscribe([OrchestrationTrigger] string request) => LanguageWorker.RunAsync(() =>
        GrpcOrchestrationRunner.LoadAndRun<Subscription, string[]>(
            request, async (context, state) => await new PortableSubscription(context, state!, App.HasBug).RunAsync(), Services));

    [FunctionName(nameof(Book))]
    public static Task<string> Book([ActivityTrigger] string json) =>
        LanguageWorker.CallAsync(() => App.Books.BookAsync(JsonSerializer.Deserialize<Booking>(json, Json)!));

    [FunctionName(nameof(Counter))]
    public static Task<string> Counter([EntityTrigger] string request) =>
        LanguageWorker.CallAsync(() => GrpcEntityRunner.LoadAndRunAsync(request, new CounterEntity()));

    [FunctionName(nameof(Echo))]
    public static Task<string?> Echo([ActivityTrigger] string? json) =>
        LanguageWorker.RunAsync(() => JsonSerializer.Deserialize<string>(json ?? "null"));

    [FunctionName(nameof(Flaky))]
    public static Task<int> Flaky([ActivityTrigger] string json) =>
        LanguageWorker.RunAsync(() => App.Flaky(JsonSerializer.Deserialize<Input>(json, Json)!));

    [FunctionName(nameof(Pay))]
    public static Task<string> Pay([ActivityTrigger] string json) =>
        LanguageWorker.RunAsync(() => Bank.Pay(JsonSerializer.Deserialize<string>(json)!));

    [FunctionName(nameof(Work))]
    public static Task<string> Work([ActivityTrigger] string json) =>
        LanguageWorker.CallAsync(() => App.WorkAsync(JsonSerializer.Deserialize<string>(json)!));

    private sealed class CounterEntity : TaskEntity<int>
    {
        public int Add(int amount) => State += amount;

        public int Get() => State;

        public async Task Work(string key)
        {
            await App.WorkAsync(key);
            State++;
        }

        public void Fail() => throw new InvalidDataException($"the account is closed with {State}");

        public void Forward(string key)
        {
            var other = new EntityInstanceId(nameof(Counter), key);
            Context.SignalEntity(other, "Add", 1);
            Context.SignalEntity(other, "Add", 2, new SignalEntityOptions { SignalTime = DateTimeOffset.UtcNow + Moment });
        }

        public void Start(string id) =>
            Context.ScheduleNewOrchestration(nameof(Scenario), new Input("identity"), new StartOrchestrationOptions(id) { Version = "1" });
    }

    private sealed class IsolatedOrder(TaskOrchestrationContext context) : OrderProgram(context.InstanceId)
    {
        protected override Task<string> CallAsync(Booking booking) => context.CallActivityAsync<string>(nameof(Book), booking);

        protected override Task CallTwiceAsync(string child) =>
            context.CallSubOrchestratorAsync(nameof(Order), TaskOptions.FromRetryPolicy(new RetryPolicy(2, Backoff)).WithInstanceId(child));

        protected override Task EventAsync(string name) => context.WaitForExternalEvent<object>(name);

        protected override Task TimerAsync(TimeSpan time, CancellationToken cancellation) => context.CreateTimer(time, cancellation);
    }

    private sealed class Interpreter : TaskOrchestrator<ProgramInput, List<string>?>
    {
        public override Task<List<string>?> RunAsync(TaskOrchestrationContext context, ProgramInput input) =>
            new IsolatedInterpreter(context, input).RunAsync(input.Steps);
    }

    private sealed class Orchestrator : TaskOrchestrator<Input, object?>
    {
        public override async Task<object?> RunAsync(TaskOrchestrationContext context, Input input)
        {
            if (input is { Scenario: "continue", Number: < 4 })
            {
                // Three generations end in one turn, and the fourth in a later one.
                await context.Entities.SignalEntityAsync(new EntityInstanceId(nameof(Counter), input.Key), "Add", 1);
                if (input.Number == 3)
                {
                    await EchoAsync(context, "between");
                }

                context.ContinueAsNew(input with { Number = input.Number + 1 });
                return null;
            }

            if (input.Scenario == "sequence")
            {
                App.CountAttempt(context.InstanceId);
                return await App.SequenceAsync(input.Number, text => EchoAsync(context, text), () => context.CurrentUtcDateTime);
            }

            object? result = await RunScenarioAsync(context, input);
            await EchoAsync(context, "one more turn");
            return result;
        }

        private static async Task<object?> RunScenarioAsync(TaskOrchestrationContext context, Input input)
        {
            TaskOrchestrationEntityFeature entities = context.Entities;
            var counter = new EntityInstanceId(nameof(Counter), input.Key);
            var other = new EntityInstanceId(nameof(Counter), input.Key + "-other");
            var twice = TaskOptions.FromRetryPolicy(new RetryPolicy(2, TimeSpan.FromMilliseconds(10)));
            switch (input.Scenario)
            {
                case "activities":
                    string?[] texts = ["Grüße 🌍", App.DateLike, "", null];
                    return await Task.WhenAll(texts.Select(text => EchoAsync(context, text)));
                case "retries":
                    return new object[]
                    {
                        await context.CallActivityAsync<int>(nameof(Flaky), input with { Number = 1 }, twice),
                        await CatchAsync(context.CallActivityAsync<int>(nameof(Flaky), new Input("", "never", 9), twice)),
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
                    await (App.IsChanged ? context.CreateTimer(Moment, default) : EchoAsync(context, "before"));
                    context.SetCustomStatus(new { step = "waiting" });
                    return await context.WaitForExternalEvent<string>("Go");
                case "children":
                    return new[]
                    {
                        await context.CallSubOrchestratorAsync<object>(nameof(Scenario), new Input("identity")),
                        await CatchAsync(context.CallSubOrchestratorAsync(nameof(Scenario), new Input("throws"))),
                    };
                case "continue":
                    return new object[] { await CountAsync(context, counter, 4), await context.WaitForExternalEvent<string>("Go") };
                case "entities":
                    counter = new EntityInstanceId(nameof(Counter), App.DateLike);
                    await entities.SignalEntityAsync(counter, "Add", 2);
                    return new object[]
                    {
                        await entities.CallEntityAsync<int>(counter, "Add", 5),
                        await CatchAsync(entities.CallEntityAsync(counter, "Fail")),
                        await entities.CallEntityAsync<object>(counter, "Delete"),
                        await entities.CallEntityAsync<int>(counter, "Get"),
                    };
                case "signals":
                    await entities.SignalEntityAsync(other, "Add", 4, new() { SignalTime = context.CurrentUtcDateTime + Moment });
                    await entities.SignalEntityAsync(other, "Add", 8, new() { SignalTime = context.CurrentUtcDateTime.AddDays(10) });
                    await entities.CallEntityAsync(counter, "Forward", other.Key);
                    await entities.CallEntityAsync(counter, "Start", input.Key + "-started");
                    return await CountAsync(context, other, 7);
                case "locks":
                    counter = new EntityInstanceId(nameof(Counter), "2025-01-02T03:04:05.000Z");
                    await TransferAsync(entities, counter, other);
                    return await TransferAsync(entities, counter, other);
                case "http":
                    // CallHttpAsync of the worker's package calls this activity. That package cannot be in the same process.
                    var request = new { method = "GET", uri = input.Key };
                    JsonNode response = await context.CallActivityAsync<JsonNode>("BuiltIn::HttpActivity", request);
                    return $"{response["statusCode"]} {response["content"]}";
                case "traced":
                    await entities.SignalEntityAsync(counter, "Add", 1);
                    await entities.CallEntityAsync(counter, "Get");
                    return await context.CallSubOrchestratorAsync<object>(nameof(Scenario), new Input("timers"));
                case "work":
                    return await context.CallActivityAsync<string>(nameof(Work), input.Key);
                case "payout":
                    return await Bank.ReceiptAsync(context.CallActivityAsync<string>(nameof(Pay), input.Key));
                case "newer":
                    return await context.CallActivityAsync<string>(nameof(NewerFunctions.Insure), input.Key);
                case "locked-work":
                    await using (await entities.LockEntitiesAsync(counter))
                    {
                        return await entities.CallEntityAsync<object>(counter, "Work", input.Key);
                    }

                case "transfer":
                    await TransferAsync(entities, Account(input.Number), Account((input.Number * 7) + 3), input.Number);
                    return await context.CallActivityAsync<string>(nameof(Work), input.Key);
                default:
                    throw new ArgumentException($"There is no scenario {input.Scenario}.");
            }
        }

        private static EntityInstanceId Account(int number) => new(nameof(Counter), $"account-{number % 20}");

        private static Task<string?> EchoAsync(TaskOrchestrationContext context, string? text) =>
            context.CallActivityAsync<string?>(nameof(Echo), text);

        private static async Task<int[]> TransferAsync(TaskOrchestrationEntityFeature entities, EntityInstanceId from, EntityInstanceId to, int amount = 10)
        {
            await using (await entities.LockEntitiesAsync(from, to))
            {
                return [await entities.CallEntityAsync<int>(from, "Add", -amount), await entities.CallEntityAsync<int>(to, "Add", amount)];
            }
        }

        /// <summary>Waits until signals have brought a counter to a value.</summary>
        private static async Task<int> CountAsync(TaskOrchestrationContext context, EntityInstanceId counter, int value)
        {
            int count;
            while ((count = await context.Entities.CallEntityAsync<int>(counter, "Get")) < value)
            {
                await context.CreateTimer(Moment, default);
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
                TaskFailureDetails? details = (error as TaskFailedException)?.FailureDetails ?? (error as EntityOperationFailedException)?.FailureDetails;
                return new[] { error.GetType().Name, details?.ErrorType, details?.ErrorMessage, details?.InnerFailure?.ErrorType };
            }
        }
    }
}
