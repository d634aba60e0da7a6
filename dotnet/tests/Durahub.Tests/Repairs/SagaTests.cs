using DurableTask.Core;

namespace Durahub.Tests.Repairs;

/// <summary>One order meets the same accidents in each kind of app. The manual's table must say what the ledger says.</summary>
public sealed class SagaTests
{
    /// <summary>The server retries each other error.</summary>
    private const string Declined = "declined";

    [Theory]
    [InlineData("portable", ".NET SDK")]
    [InlineData("dtfx", "DTFx")]
    [InlineData("isolated", "Isolated")]
    [InlineData("in-process", "In-process")]
    [InlineData("node", "Node")]
    [InlineData("python", "Python 1.x")]
    [InlineData("python2", "Python 2.0")]
    public async Task The_manual_has_the_charges_and_refunds_of_each_accident(string app, string column)
    {
        await using Shop shop = await Shop.StartAsync(app);
        await shop.AskAsync("hub", "rule", "default", "--activity", "Book", "--retry-for", "1d", "--retry-except", Declined);
        List<(string Accident, string Outcome)> found =
        [
            ("The bank has an outage", await HaveOutageAsync(shop)),
            ("The card is declined", await DeclineAsync(shop)),
            ("The card is declined, and later you repair the order", await RepairAsync(shop)),
        ];
        await shop.SetHandlerAsync(isOn: true);
        found.Add(("A paid child with a retry policy is cancelled", await CancelChildAsync(shop, "batch-cancelled")));
        found.Add(("The refund of such a child fails, and you waive it", await WaiveChildAsync(shop)));
        found.Add(("The app restarts a waived handler", await RestartWaivedHandlerAsync(shop)));
        found.Add(("The app restarts a failed handler and its order with new ids, and you repair the order", await CopyAsync(shop)));
        await shop.AskAsync("hub", "rule", "default", "--orchestration", "Order", "--once", "yes");
        found.Add(("With `once`, a paid child with a retry policy is cancelled", await CancelChildAsync(shop, "batch-once")));
        bool isRestarted = await shop.TryRestartAsync("plain-outage", withNewId: null);
        found.Add(("With `once`, the app restarts a completed order, without options", isRestarted ? "runs again" : "refused"));

        Assert.Equal(ColumnOfManual(column), found);
    }

    private static List<(string Accident, string Outcome)> ColumnOfManual(string column)
    {
        string[][] rows = [.. File.ReadLines(Path.Combine(Setup.Sources, "../../docs/functions-handlers.md"))
            .SkipWhile(it => !it.StartsWith("| Accident", StringComparison.Ordinal))
            .TakeWhile(it => it.StartsWith('|'))
            .Select(it => it.Replace("**", "").Split('|', StringSplitOptions.TrimEntries))];
        int index = Array.IndexOf(rows[0], column);
        return [.. rows.Skip(2).Select(it => (it[1], it[index]))];
    }

    private static async Task<string> HaveOutageAsync(Shop shop)
    {
        const string Id = "plain-outage";
        shop.Books.Break(Id, "pay");
        await shop.BeginAsync(Id);
        await Wait.UntilAsync(async () => (await shop.InstanceAsync(Id, "/steps"))["items"]!.AsArray().Any(it => it!["serverRetries"] is not null));
        shop.Books.Mend(Id, "pay");
        return await CountAtEndAsync(shop, Id, OrchestrationStatus.Completed);
    }

    private static async Task<string> DeclineAsync(Shop shop)
    {
        const string Id = "saga-declined";
        shop.Books.Break(Id, "pay", Declined);
        await shop.BeginAsync(Id);
        return await CountAtEndAsync(shop, Id, OrchestrationStatus.Failed);
    }

    private static async Task<string> RepairAsync(Shop shop)
    {
        const string Id = "plain-repaired";
        await shop.FailPaymentAsync(Id, Declined);
        await shop.AskAsync("instance", "repair", Id);
        return await CountAtEndAsync(shop, Id, OrchestrationStatus.Completed);
    }

    private static async Task<string> CancelChildAsync(Shop shop, string parent)
    {
        string child = $"approved-{parent}";
        await shop.BeginAsync(parent);
        await Wait.UntilAsync(() => shop.Books.EffectsOf(child) == "reserve pay");
        await shop.AskAsync("instance", "cancel", child);

        // A second run of the child waits for its approval, so its parent does not end.
        await Wait.UntilAsync(async () => Count(shop, child, "pay") > 1 || (string?)(await shop.InstanceAsync(parent))["status"] == "failed");
        return Counts(shop, child);
    }

    private static async Task<string> WaiveChildAsync(Shop shop)
    {
        const string Parent = "batch-waived", Child = $"plain-{Parent}", Sibling = $"approved-{Parent}";
        await FailRefundAsync(shop, Child, Parent);
        await Wait.UntilAsync(() => shop.Books.EffectsOf(Sibling) == "reserve pay");
        await shop.RaiseAsync(Sibling, "Approve");
        await shop.AskAsync("instance", "waive", Child);
        await shop.EndAsync(Parent);
        return Counts(shop, Child);
    }

    private static async Task<string> RestartWaivedHandlerAsync(Shop shop)
    {
        const string Id = "plain-waived";
        string handler = await FailRefundAsync(shop, Id, Id);
        await shop.AskAsync("instance", "waive", Id);
        Assert.False(await shop.TryRestartAsync(handler, withNewId: false));
        return await CountAtEndAsync(shop, Id, OrchestrationStatus.Failed);
    }

    private static async Task<string> CopyAsync(Shop shop)
    {
        const string Id = "plain-copied";
        string handler = await FailRefundAsync(shop, Id, Id);
        Assert.False(await shop.TryRestartAsync(handler, withNewId: true));
        Assert.False(await shop.TryRestartAsync(Id, withNewId: true));
        await shop.TryAsync("instance", "repair", Id);
        Assert.Equal(OrchestrationStatus.Completed, await shop.EndAsync(handler));
        return Counts(shop, Id);
    }

    /// <summary>Starts <paramref name="root"/>. The order pays and fails, and so does its refund. Returns the id of the handler.</summary>
    private static async Task<string> FailRefundAsync(Shop shop, string order, string root)
    {
        shop.Books.Break(order, "ship", Declined);
        shop.Books.Break(order, "refund", Declined);
        await shop.BeginAsync(root);
        Assert.Equal(OrchestrationStatus.Failed, await shop.EndAsync(order));
        shop.Books.Mend(order, "ship");
        shop.Books.Mend(order, "refund");
        return (string)(await shop.InstanceAsync(order))["ending"]!["handlerInstanceId"]!;
    }

    private static async Task<string> CountAtEndAsync(Shop shop, string id, OrchestrationStatus status)
    {
        Assert.Equal(status, await shop.EndAsync(id));
        return Counts(shop, id);
    }

    private static string Counts(Shop shop, string id) => $"{Count(shop, id, "pay")} / {Count(shop, id, "refund")}";

    private static int Count(Shop shop, string id, string action) => shop.Books.EffectsOf(id).Split(' ').Count(it => it == action);
}
