using System.Text.Json.Nodes;
using DurableTask.Core;
using Durahub.TestHost;
using Durahub.Tests.Dtfx;
using Durahub.Tests.Functions;
using Newtonsoft.Json.Linq;

namespace Durahub.Tests.Repairs;

/// <summary>A server, and an app that runs <see cref="OrderProgram"/>. The app is "portable", "dtfx", or one of the test host.</summary>
public sealed class Shop : IAsyncDisposable
{
    private readonly Node node = new();
    private readonly DtfxApp dtfx;
    private FunctionsHost? host;
    private PortableOrders? portable;

    private Shop()
    {
        dtfx = DtfxApp.On(node.Endpoint, it => it.TaskHub = "default");
        Books = new Books(node.Folder);
    }

    public Books Books { get; }

    public FunctionsHost Host => host!;

    /// <summary>A client of the provider. Unlike that of Functions, it also sends events to a failed instance.</summary>
    public TaskHubClient Client => dtfx.Client;

    public static async Task<Shop> StartAsync(string app)
    {
        var shop = new Shop();
        await shop.node.RunAsync("--ephemeral");
        if (app == "dtfx")
        {
            shop.dtfx.Exactly("Order", async flow => await new DtfxOrder(flow).RunAsync());
            shop.dtfx.Untyped("Refund", () => new DtfxRefund());
            shop.dtfx.Activity("Book", (Booking booking) => shop.Books.BookAsync(booking));
            await shop.dtfx.StartAsync();
        }
        else if (app == "portable")
        {
            shop.portable = await PortableOrders.StartAsync(shop.node.ConnectionString(), shop.Books);
        }
        else
        {
            shop.host = await FunctionsHost.StartAsync(app, shop.node.ConnectionString(), $"folder={shop.node.Folder}", "spans=false");
        }

        return shop;
    }

    /// <summary>Says whether the handler Refund compensates the orders that are cancelled or fail.</summary>
    public Task SetHandlerAsync(bool isOn)
    {
        string[] handlers = isOn ? ["--on-cancel=Refund", "--on-failure=Refund", "--undoes"] : ["--on-cancel=never", "--on-failure=never"];
        return node.AskAsync(["hub", "rule", "default", "--orchestration", "Order", .. handlers]);
    }

    public Task BeginAsync(string id) => dtfx.BeginAsync("Order", id: id);

    /// <summary>Starts an order whose payment fails, and ends this outage after the order has failed.</summary>
    public async Task FailPaymentAsync(string id, string message = "the bank is down")
    {
        Books.Break(id, "pay", message);
        await BeginAsync(id);
        Assert.Equal(OrchestrationStatus.Failed, await EndAsync(id));
        Books.Mend(id, "pay");
    }

    public Task RaiseAsync(string id, string name) => Client.RaiseEventAsync(new OrchestrationInstance { InstanceId = id }, name, "yes");

    public async Task<OrchestrationStatus> EndAsync(string id) => (await dtfx.EndAsync(id)).OrchestrationStatus;

    public Task<JsonNode> InstanceAsync(string id, string path = "") => node.RestAsync($"hubs/default/orchestrations/{id}{path}");

    /// <summary>Restarts an instance with the app's own client, whose default counts for null. Returns whether the server has accepted that.</summary>
    public async Task<bool> TryRestartAsync(string id, bool? withNewId)
    {
        if (host is not null)
        {
            string option = withNewId is null ? "" : $"?restartWithNewInstanceId={withNewId}";
            FunctionsHost.Answer answer = await host.PostAsync($"instances/{id}/restart{option}");
            Assert.True(answer.Code == 202 || IsRefusal($"{answer.Body}"), $"{answer}");
            return answer.Code == 202;
        }

        try
        {
            await (portable?.Client.RestartAsync(id, withNewId ?? false) ?? dtfx.Durahub.RestartAsync(id, withNewId ?? false));
            return true;
        }
        catch (Exception error) when (IsRefusal(error.ToString()))
        {
            return false;
        }

        static bool IsRefusal(string text) => text.Contains("cannot be restarted") || text.Contains("the rule once");
    }

    /// <summary>Runs a command of <c>durahub</c>, which must succeed.</summary>
    public Task<string> AskAsync(params string[] command) => node.AskAsync(command);

    /// <summary>Runs a command of <c>durahub</c>, which may be refused.</summary>
    public async Task<string> TryAsync(params string[] command)
    {
        using var child = new Child(Setup.Durahub, [.. command, "--endpoint", node.Endpoint]);
        await child.ExitCodeAsync();
        return child.Log;
    }

    public Task RunUntilIdleAsync() => node.RunUntilIdleAsync();

    public async Task<int> CountStepsAsync(string id, string kind, string state) =>
        (await InstanceAsync(id, "/steps"))["items"]!.AsArray()
            .Count(it => (string?)it!["kind"] == kind && (string?)it["state"] == state);

    public Task UntilStepsAsync(string id, int count, string kind, string state) =>
        Wait.UntilAsync(async () => await CountStepsAsync(id, kind, state) == count, $"{id} has {count} steps of the kind {kind} that are {state}");

    public async ValueTask DisposeAsync()
    {
        host?.Dispose();
        await (portable?.DisposeAsync() ?? ValueTask.CompletedTask);
        await dtfx.DisposeAsync();
        node.Dispose();
    }

    /// <summary>Starts each kind of app once for a class of tests.</summary>
    public sealed class Fixture : IAsyncLifetime
    {
        private readonly Dictionary<string, Shop> shops = [];

        public async Task<Shop> OfAsync(string app, bool hasHandler = false)
        {
            if (!shops.TryGetValue(app, out Shop? shop))
            {
                shops[app] = shop = await StartAsync(app);
            }

            await shop.SetHandlerAsync(hasHandler);
            return shop;
        }

        public Task InitializeAsync() => Task.CompletedTask;

        public Task DisposeAsync() => Task.WhenAll(shops.Values.Select(it => it.DisposeAsync().AsTask()));
    }

    private sealed class DtfxRefund : TaskOrchestration<string, JObject>
    {
        public override Task<string> RunTask(OrchestrationContext context, JObject input) =>
            context.ScheduleTask<string>("Book", "", new Booking((string)input["instanceId"]!, "refund"));
    }

    private sealed class DtfxOrder(Flow flow) : OrderProgram(flow.Id)
    {
        protected override Task<string> CallAsync(Booking booking) => flow.CallAsync<string>("Book", booking);

        protected override Task CallTwiceAsync(string child) =>
            flow.Context.CreateSubOrchestrationInstanceWithRetry<string>("Order", "", child, new RetryOptions(Backoff, 2), 0);

        protected override Task EventAsync(string name) => flow.EventAsync(name);

        protected override Task TimerAsync(TimeSpan time, CancellationToken cancellation) =>
            flow.Context.CreateTimer(flow.Context.CurrentUtcDateTime + time, 0, cancellation);
    }
}
