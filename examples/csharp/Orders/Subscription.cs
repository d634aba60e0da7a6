using Microsoft.DurableTask;

namespace Orders;

/// <summary>A real payment service charges each key at most once.</summary>
public record Invoice(string Key, string Plan);

/// <summary>A subscription that bills every 30 days, and takes plan changes and a cancellation as events.</summary>
public static class Subscription
{
    public record Change(string Id, string Plan);

    // Due is the first day of the next period.
    public record Account(string Plan, DateOnly Due)
    {
        public string[] Changes { get; init; } = []; // the ids of the last ten changes
    }

    public static async Task RunAsync(TaskOrchestrationContext context, Account account)
    {
        context.SetCustomStatus(account);
        using var waits = new CancellationTokenSource();
        try
        {
            var due = account.Due.ToDateTime(TimeOnly.MinValue, DateTimeKind.Utc);
            var renewal = context.CreateTimer(due, waits.Token);
            while (true)
            {
                var next = context.WaitForExternalEvent<Change>("change", waits.Token);
                if (await Task.WhenAny(next, renewal) == renewal)
                {
                    break;
                }

                Change change = await next;
                string[] changes = [.. account.Changes.TakeLast(9), change.Id];
                account = account with { Plan = change.Plan, Changes = changes };
                context.SetCustomStatus(account);
                if (account.Plan == "cancelled")
                {
                    return;
                }
            }
        }
        finally
        {
            // An open wait would swallow the next event, and an open timer would hide an end or a bug.
            waits.Cancel();
        }

        var invoice = new Invoice($"{context.InstanceId}/{account.Due:O}", account.Plan);
        await context.CallActivityAsync("bill", invoice);
        context.ContinueAsNew(account with { Due = account.Due.AddDays(30) }, preserveUnprocessedEvents: true);
    }

    public static void Bill(TaskActivityContext context, Invoice invoice)
    {
        Console.WriteLine($"Billed {invoice.Key} for the plan {invoice.Plan}.");
    }
}
