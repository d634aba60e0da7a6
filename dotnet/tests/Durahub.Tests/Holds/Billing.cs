using System.Globalization;
using System.Text.Json;
using System.Text.Json.Nodes;
using Durahub.DurableTask;
using Durahub.TestHost;
using Durahub.Tests.Functions;
using Grpc.Net.Client;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Client;
using Microsoft.DurableTask.Worker;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;

namespace Durahub.Tests.Holds;

/// <summary>
/// Nodes with the file of <c>durahub hub init</c>, and an app that runs <see cref="SubscriptionProgram"/>. The app is
/// "portable", or a .NET app of the test host.
/// </summary>
public sealed class Billing : IAsyncDisposable
{
    private readonly string kind;
    private IApp? app;

    private Billing(string kind, Node[] nodes)
    {
        (this.kind, Nodes) = (kind, nodes);
        Books = new Books(Node.Folder);
    }

    /// <summary>One deploy of the app, with the client that such an app has.</summary>
    private interface IApp : IAsyncDisposable
    {
        Task BeginAsync(string id, Subscription subscription);

        Task RaiseAsync(string id, string name, string data);

        Task StopAsync();
    }

    public Node[] Nodes { get; }

    /// <summary>The node for commands. A test kills only the others.</summary>
    public Node Node => Nodes[^1];

    public Books Books { get; }

    public static async Task<Billing> StartAsync(string kind, params Node[] nodes)
    {
        var billing = new Billing(kind, nodes);
        try
        {
            string file = Path.Combine(billing.Node.Folder, "hub.toml");
            await File.WriteAllTextAsync(file, await Node.CommandAsync("hub", "init"));

            // The nodes of a new cluster refuse hold_on until they have learned each other's versions.
            await Wait.UntilAsync(async () =>
            {
                using var apply = new Child(Setup.Durahub, ["hub", "apply", file, "--endpoint", billing.Node.Endpoint]);
                bool isApplied = await apply.ExitCodeAsync() == 0;
                Assert.True(isApplied || apply.Log.Contains("needs a newer version on all nodes"), apply.Log);
                return isApplied;
            });
            return billing;
        }
        catch
        {
            await billing.DisposeAsync();
            throw;
        }
    }

    /// <summary>Stops the running app, and starts another one.</summary>
    public async Task DeployAsync(bool hasBug)
    {
        if (app is not null)
        {
            await app.StopAsync();
            await app.DisposeAsync();
            app = null;
        }

        app = await StartAppAsync($"Endpoint={string.Join(',', Nodes.Select(it => it.Endpoint))};TaskHub=default", hasBug);
    }

    /// <summary>Checks a deploy with <c>durahub replay</c>.</summary>
    public async Task<(int Code, string Log)> ReplayAsync(bool hasBug, params string[] flags)
    {
        int port = Node.FreePort();
        using var replay = new Child(Setup.Durahub, ["replay", "--fail-if-empty", "--port", $"{port}", "--endpoint", Node.Endpoint, .. flags]);
        await replay.LineAsync($":{port}");
        await using IApp candidate = await StartAppAsync($"Endpoint=http://127.0.0.1:{port}", hasBug);
        return (await replay.ExitCodeAsync(), replay.Log);
    }

    public Task SubscribeAsync(string id, string plan, DateTimeOffset firstPeriod, TimeSpan period) =>
        app!.BeginAsync(id, new Subscription(plan, firstPeriod.ToUnixTimeMilliseconds(), (long)period.TotalMilliseconds, []));

    public Task RaiseAsync(string id, string data, string name = "Message") => app!.RaiseAsync(id, name, data);

    /// <summary>Returns the start of the period of each charge.</summary>
    public DateTimeOffset[] ChargesOf(string id) => [.. Books.EffectsOf(id).Split(' ')
        .Where(it => it.StartsWith("charge:", StringComparison.Ordinal))
        .Select(it => DateTimeOffset.FromUnixTimeMilliseconds(long.Parse(it.Split(':')[1], CultureInfo.InvariantCulture)))];

    public Task<JsonNode> InstanceAsync(string id) => Node.RestAsync($"hubs/default/orchestrations/{id}");

    /// <summary>Waits until the missing price holds the instance.</summary>
    public async Task UntilHeldAsync(string id)
    {
        JsonNode? failure = null;
        await Wait.UntilAsync(async () => (failure = (await InstanceAsync(id))["hold"]?["failure"]) is not null, $"{id} is held");
        Assert.Equal(typeof(KeyNotFoundException).FullName, (string?)failure!["errorType"]);
        Assert.Contains("'gold'", (string?)failure["errorMessage"]);
        Assert.Contains(nameof(SubscriptionProgram), (string?)failure["stackTrace"]);
    }

    public async Task<int> CountStepsAsync(string id, string kind, string state) =>
        (await Node.RestAsync($"hubs/default/orchestrations/{id}/steps"))["items"]!.AsArray()
            .Count(it => (string?)it!["kind"] == kind && (string?)it["state"] == state);

    /// <summary>Waits until the subscription has completed, and returns the messages that have counted.</summary>
    public async Task<string[]> MessagesAtEndAsync(string id)
    {
        await Node.AskAsync("instance", "get", id, "--watch", $"--timeout={Wait.Limit.TotalSeconds - 10}s");
        return JsonSerializer.Deserialize<string[]>((string)(await InstanceAsync(id))["output"]!)!;
    }

    public async ValueTask DisposeAsync()
    {
        if (app is not null)
        {
            await app.DisposeAsync();
        }

        Array.ForEach(Nodes, node => node.Dispose());
    }

    private async Task<IApp> StartAppAsync(string connectionString, bool hasBug) => kind == "portable"
        ? await PortableApp.StartAsync(connectionString, Books, hasBug)
        : new FunctionsApp(await FunctionsHost.StartAsync(kind, connectionString, $"folder={Node.Folder}", $"hasBug={hasBug}", "spans=false"));

    private sealed class FunctionsApp(FunctionsHost host) : IApp
    {
        public Task BeginAsync(string id, Subscription subscription) => PostAsync($"orchestrators/Subscribe/{id}", subscription);

        public Task RaiseAsync(string id, string name, string data) => PostAsync($"instances/{id}/raiseEvent/{name}", data);

        public Task StopAsync() => host.StopAsync();

        public ValueTask DisposeAsync()
        {
            host.Dispose();
            return ValueTask.CompletedTask;
        }

        private async Task PostAsync(string path, object body)
        {
            FunctionsHost.Answer answer = await host.PostAsync(path, body);
            Assert.True(answer.Code == 202, $"{path}: {answer}");
        }
    }

    private sealed class PortableApp(GrpcChannel channel, IHost host) : IApp
    {
        private DurableTaskClient Client => host.Services.GetRequiredService<DurableTaskClient>();

        public static async Task<PortableApp> StartAsync(string connectionString, Books books, bool hasBug)
        {
            GrpcChannel channel = DurahubChannel.Create(connectionString);
            HostApplicationBuilder builder = Host.CreateEmptyApplicationBuilder(null);
            builder.Services.AddDurableTaskClient(it => it.UseGrpc(channel));
            builder.Services.AddDurableTaskWorker(it => it.UseGrpc(channel).AddTasks(tasks => tasks
                .AddOrchestratorFunc<Subscription, string[]>("Subscribe", (context, state) => new PortableSubscription(context, state, hasBug).RunAsync())
                .AddActivityFunc<Booking, string>("Book", (_, booking) => books.BookAsync(booking))));
            IHost host = builder.Build();
            await host.StartAsync();
            return new PortableApp(channel, host);
        }

        public Task BeginAsync(string id, Subscription subscription) =>
            Client.ScheduleNewOrchestrationInstanceAsync("Subscribe", subscription, new StartOrchestrationOptions(id));

        public Task RaiseAsync(string id, string name, string data) => Client.RaiseEventAsync(id, name, data);

        public Task StopAsync() => host.StopAsync();

        public async ValueTask DisposeAsync()
        {
            await ((IAsyncDisposable)host).DisposeAsync();
            channel.Dispose();
        }
    }
}
