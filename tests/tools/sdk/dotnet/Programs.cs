// Durable Task programs in C#, run against Durahub with the unmodified portable SDK.
//
//     Programs NAME --endpoint HOST:PORT --task-hub HUB
//
// runs one program and prints `ok NAME`, or exits with an error code and a message. `--list` prints the names of all
// programs. tests/tools/sdk/mod.rs builds and runs them. The numbers of rules are those of proto/CONTRACT.md.
using System.Diagnostics;
using System.Threading.Channels;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Client;
using Microsoft.DurableTask.Entities;
using static Hub;

var programs = new Dictionary<string, Func<Hub, Task>>
{
    ["chain"] = ChainAsync,
    ["split_completion"] = SplitCompletionAsync,
    ["streamed_history"] = StreamedHistoryAsync,
    ["event_or_timer"] = EventOrTimerAsync,
    ["retry"] = RetryAsync,
    ["sub_orchestrations"] = SubOrchestrationsAsync,
    ["continue_as_new"] = ContinueAsNewAsync,
    ["inbox"] = InboxAsync,
    ["terminate"] = TerminateAsync,
    ["entity_locks"] = EntityLocksAsync,
    ["rejected_version"] = RejectedVersionAsync,
    ["worker_killed"] = WorkerKilledAsync,
};
switch (args)
{
    case ["--list"]:
        Console.WriteLine(string.Join('\n', programs.Keys));
        break;
    case ["--victim", var endpoint, var hub]:
        await VictimAsync(new Hub(endpoint, hub));
        break;
    case ["--deploy", var version, var endpoint]:
        await Deploy.RunAsync(new Hub(endpoint, "default"), version);
        break;
    case ["--shop", var version, var endpoint]:
        await Shop.RunAsync(new Hub(endpoint, "default"), version);
        break;
    case ["--worker", var endpoint, .. var tokenFile]:
        await Worker.RunAsync(endpoint, tokenFile.FirstOrDefault());
        break;
    case [var name, "--endpoint", var endpoint, "--task-hub", var hub]:
        await programs[name](new Hub(endpoint, hub));
        Console.WriteLine($"ok {name}");
        break;
    default:
        throw new ArgumentException("usage: Programs NAME --endpoint HOST:PORT --task-hub HUB");
}

// Adds the orchestrators that most programs need, and their activity `step`.
static Action<DurableTaskRegistry> Common<T>(Func<int, T> step) => tasks => tasks
    .AddActivityFunc<int, T>("step", (_, number) => step(number))
    .AddOrchestratorFunc<int, List<T>>("sequence", async (context, count) =>
    {
        var results = new List<T>();
        for (int number = 0; number < count; number++)
        {
            results.Add(await context.CallActivityAsync<T>("step", number));
        }

        return results;
    })
    .AddOrchestratorFunc<int, string>("ask", async (context, milliseconds) =>
    {
        Task<string> answer = context.WaitForExternalEvent<string>("answer", TimeSpan.FromMilliseconds(milliseconds));
        await Task.WhenAny(answer);
        return answer.IsCompletedSuccessfully ? answer.Result : "no answer";
    });

static int Square(int number) => number * number;

static async Task ChainAsync(Hub hub)
{
    await hub.StartWorkerAsync(Common(Square));
    Equal(await hub.RunAsync("sequence", 4), "[0,1,4,9]", "results");
}

// The SDK sends a completion of more than 3.9 MB in parts (R3.65).
static async Task SplitCompletionAsync(Hub hub)
{
    await hub.StartWorkerAsync(tasks => tasks
        .AddActivityFunc<string, int>("length", (_, text) => text.Length)
        .AddOrchestratorFunc("wide", context => Task.WhenAll(
            Enumerable.Range(900_000, 5).Select(length => context.CallActivityAsync<int>("length", new string('x', length))))));
    Equal(await hub.RunAsync("wide"), "[900000,900001,900002,900003,900004]", "results in order");
}

// The history grows beyond the size of a message, so the worker must request it (R3.30).
static async Task StreamedHistoryAsync(Hub hub)
{
    await hub.StartWorkerAsync(tasks => tasks
        .AddActivityFunc<string, string>("echo", (_, text) => text)
        .AddOrchestratorFunc("long", async context =>
        {
            int total = 0;
            for (int round = 0; round < 7; round++)
            {
                total += (await context.CallActivityAsync<string>("echo", new string('x', 800_000))).Length;
            }

            return total;
        }));
    Equal(await hub.RunAsync("long"), "5600000", "length of all results");
}

static async Task EventOrTimerAsync(Hub hub)
{
    await hub.StartWorkerAsync(Common(Square));
    string answered = await hub.StartAsync("ask", 3_600_000);
    Equal(await hub.RunAsync("ask", 100), "\"no answer\"", "output after the timer");
    await hub.Client.RaiseEventAsync(answered, "answer", "yes");
    Equal(await hub.OutputAsync(answered), "\"yes\"", "output after the event");
}

// An activity fails four times. Two attempts are too few for it, and three more are enough.
static async Task RetryAsync(Hub hub)
{
    int attempts = 0;
    await hub.StartWorkerAsync(tasks => tasks
        .AddActivityFunc("unreliable", _ => ++attempts < 5 ? throw new TimeoutException($"attempt {attempts}") : "done")
        .AddOrchestratorFunc<int, string>("retries", (context, limit) => context.CallActivityAsync<string>(
            "unreliable", options: TaskOptions.FromRetryPolicy(new RetryPolicy(limit, TimeSpan.FromMilliseconds(10))))));
    OrchestrationMetadata failed = await hub.FinishAsync(await hub.StartAsync("retries", 2), OrchestrationRuntimeStatus.Failed);
    Equal(failed.FailureDetails?.InnerFailure?.ToString(), "System.TimeoutException: attempt 2", "the last error");
    Equal((await hub.RunAsync("retries", 3), attempts), ("\"done\"", 5), "output and attempts");
}

static async Task SubOrchestrationsAsync(Hub hub)
{
    await hub.StartWorkerAsync(Common(Square) + (tasks => tasks.AddOrchestratorFunc("parent", context =>
        context.CallSubOrchestratorAsync<int[]>("sequence", 3, new SubOrchestrationOptions { InstanceId = "child" }))));
    Equal(await hub.RunAsync("parent"), "[0,1,4]", "output of the parent");
    Equal(await hub.OutputAsync("child"), "[0,1,4]", "output of the child");
}

// Each generation takes one event, and the others must reach the next one exactly once (R4.58).
static async Task ContinueAsNewAsync(Hub hub)
{
    string id = await hub.StartAsync("collect", "");
    foreach (string letter in "a b c".Split(' '))
    {
        await hub.Client.RaiseEventAsync(id, "letter", letter);
    }

    await hub.StartWorkerAsync(tasks => tasks.AddOrchestratorFunc<string, string>("collect", async (context, word) =>
    {
        word += await context.WaitForExternalEvent<string>("letter");
        if (word.Length < 3)
        {
            context.ContinueAsNew(word);
        }

        return word;
    }));
    Equal(await hub.OutputAsync(id), "\"abc\"", "the events in order");
}

// The manual's `inbox` handles a stream of events in order (R4.58).
static async Task InboxAsync(Hub hub)
{
    // In one turn, the SDK sends the unread event to its own instance, and carries over the late one.
    string mixed = await hub.StartAsync("skip", true);
    foreach ((string name, string word) in new[] { ("hook", "unread"), ("go", ""), ("hook", "late") })
    {
        await hub.Client.RaiseEventAsync(mixed, name, word);
    }

    var handled = Channel.CreateUnbounded<int>();
    await hub.StartWorkerAsync(tasks => tasks
        .AddActivityFunc<int, bool>("handle", (_, number) => handled.Writer.TryWrite(number))
        .AddOrchestratorFunc("inbox", async context =>
        {
            await context.CallActivityAsync("handle", await context.WaitForExternalEvent<int>("hook"));
            context.ContinueAsNew(null, preserveUnprocessedEvents: true);
        })
        .AddOrchestratorFunc<bool, string[]>("skip", async (context, isFirst) =>
        {
            if (!isFirst)
            {
                return [await context.WaitForExternalEvent<string>("hook"), await context.WaitForExternalEvent<string>("hook")];
            }

            await context.WaitForExternalEvent<string>("go");
            context.ContinueAsNew(false, preserveUnprocessedEvents: true);
            return [];
        }));
    Equal(await hub.OutputAsync(mixed), """["unread","late"]""", "the events around the call");

    const int Count = 100;
    string id = await hub.StartAsync("inbox");
    for (int number = 0; number < Count; number++)
    {
        await hub.Client.RaiseEventAsync(id, "hook", number);
    }

    for (int number = 0; number < Count; number++)
    {
        Equal(await handled.Reader.ReadAsync(Patience), number, "handled event");
    }
}

static async Task TerminateAsync(Hub hub)
{
    await hub.StartWorkerAsync(Common(Square));
    string id = await hub.StartAsync("ask", 3_600_000);
    await hub.Client.WaitForInstanceStartAsync(id, Patience);
    await hub.Client.TerminateInstanceAsync(id, "enough");
    Equal((await hub.FinishAsync(id, OrchestrationRuntimeStatus.Terminated)).SerializedOutput, "\"enough\"", "output");
}

// Without the lock, some of the orchestrations would read the same value.
static async Task EntityLocksAsync(Hub hub)
{
    var cell = new EntityInstanceId(nameof(Cell), "a");
    await hub.StartWorkerAsync(tasks => tasks.AddEntity<Cell>().AddOrchestratorFunc("increment", async context =>
    {
        await using (await context.Entities.LockEntitiesAsync(cell))
        {
            await context.Entities.CallEntityAsync(cell, "Set", await context.Entities.CallEntityAsync<int>(cell, "Get") + 1);
        }
    }));
    await Task.WhenAll(Enumerable.Range(0, 10).Select(_ => hub.RunAsync("increment")));
    Equal((await hub.Client.Entities.GetEntityAsync<int>(cell))?.State, 10, "state");
}

// A worker abandons an orchestration of another version, and a later worker gets it (R3.62).
static async Task RejectedVersionAsync(Hub hub)
{
    Task<string> StartAsync(string version) =>
        hub.Client.ScheduleNewOrchestrationInstanceAsync("sequence", 0, new StartOrchestrationOptions { Version = version });
    await hub.StartWorkerAsync(Common(Square), "1");
    string newer = await StartAsync("2");
    Equal(await hub.OutputAsync(await StartAsync("1")), "[]", "output of the matching version");
    Equal((await hub.Client.GetInstanceAsync(newer))?.RuntimeStatus, OrchestrationRuntimeStatus.Pending, "status of the other");
    await hub.StartWorkerAsync(Common(Square), "2");
    Equal(await hub.OutputAsync(newer), "[]", "output of the newer version");
}

// Another worker repeats the activity of a killed worker. Earlier results stay (R3.49).
static async Task WorkerKilledAsync(Hub hub)
{
    var start = new ProcessStartInfo(Environment.ProcessPath!, ["--victim", hub.Endpoint, hub.Name])
    {
        RedirectStandardInput = true,
        RedirectStandardOutput = true,
    };
    using Process victim = Process.Start(start)!;
    string id = await hub.StartAsync("sequence", 3);
    Equal(await victim.StandardOutput.ReadLineAsync(Patience), "blocked", "the victim runs the second activity");
    victim.Kill();
    await hub.StartWorkerAsync(Common(_ => "heir"));
    Equal(await hub.OutputAsync(id), """["victim","heir","heir"]""", "workers of the activities");
}

// The worker process that WorkerKilledAsync kills. It also ends when its parent process ends.
static async Task VictimAsync(Hub hub)
{
    await hub.StartWorkerAsync(Common(number =>
    {
        if (number > 0)
        {
            Console.WriteLine("blocked");
            Thread.Sleep(Timeout.Infinite);
        }

        return "victim";
    }));
    await Console.OpenStandardInput().CopyToAsync(Stream.Null);
}

internal sealed class Cell : TaskEntity<int>
{
    public int Get() => State;

    public void Set(int value) => State = value;
}
