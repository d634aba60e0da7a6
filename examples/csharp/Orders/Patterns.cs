using System.Globalization;
using System.Text.RegularExpressions;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Entities;

namespace Orders;

/// <summary>The patterns of the manual. Their activities stand in for real services.</summary>
public static class Patterns
{
    static async Task<int> TotalPriceAsync(TaskOrchestrationContext context, string[] items)
    {
        var lookups = items.Select(item => context.CallActivityAsync<int>("get_price", item));
        int[] prices = await Task.WhenAll(lookups);
        return prices.Sum();
    }

    static async Task<int> QuoteAsync(TaskOrchestrationContext context, string[] items)
    {
        var child = new SubOrchestrationOptions { InstanceId = $"{context.InstanceId}-price" };
        int price = await context.CallSubOrchestratorAsync<int>("total_price", items, child);
        const int shipping = 5;
        return price + shipping;
    }

    static async Task<string> NotifyAsync(TaskOrchestrationContext context, string text)
    {
        var policy = TaskOptions.FromRetryPolicy(new RetryPolicy(
            maxNumberOfAttempts: 3,
            firstRetryInterval: TimeSpan.FromSeconds(1),
            backoffCoefficient: 2,
            maxRetryInterval: TimeSpan.FromMinutes(1)));
        try
        {
            await context.CallActivityAsync("send_sms", text, policy);
            return "sent by SMS";
        }
        catch (TaskFailedException)
        {
            await context.CallActivityAsync("send_mail", text);
            return "sent by mail";
        }
    }

    static async Task<string> ReviewAsync(TaskOrchestrationContext context, string subject)
    {
        var decision = context.WaitForExternalEvent<bool>("decision"); // once, outside the loop
        using var timers = new CancellationTokenSource();
        try
        {
            for (int day = 0; day < 3; day++)
            {
                await context.CallActivityAsync("send_mail", $"Please review {subject}");
                var tomorrow = context.CreateTimer(TimeSpan.FromDays(1), timers.Token);
                if (await Task.WhenAny(decision, tomorrow) == decision)
                {
                    return await decision ? "approved" : "rejected";
                }
            }

            return "expired";
        }
        finally
        {
            timers.Cancel(); // .NET reports an end or a bug only when no timer is open
        }
    }

    static async Task<string> TripAsync(TaskOrchestrationContext context, string[] parts)
    {
        var attempted = new Stack<string>();
        try
        {
            foreach (string part in parts)
            {
                string booking = $"{context.InstanceId}/{part}";
                attempted.Push(booking);
                await context.CallActivityAsync("book", booking);
            }

            return "booked";
        }
        catch (TaskFailedException)
        {
            foreach (string booking in attempted)
            {
                await context.CallActivityAsync("release", booking);
            }

            return "not booked";
        }
    }

    static async Task<string?> TrackParcelAsync(TaskOrchestrationContext context, int check)
    {
        if (await context.CallActivityAsync<bool>("is_delivered", check))
        {
            return $"delivered at check {check}";
        }

        await context.CreateTimer(context.CurrentUtcDateTime.AddSeconds(2), CancellationToken.None);
        context.ContinueAsNew(check + 1, preserveUnprocessedEvents: true);
        return null;
    }

    public class Stock : TaskEntity<int>
    {
        public void Add(int count) => State += count;

        public bool Take(int count)
        {
            if (State < count)
            {
                return false;
            }

            State -= count;
            return true;
        }
    }

    static async Task<string> ReserveAsync(TaskOrchestrationContext context, string item)
    {
        var stock = new EntityInstanceId("stock", item);
        bool taken = await context.Entities.CallEntityAsync<bool>(stock, "take", 1);
        return taken ? "reserved" : "sold out";
    }

    static async Task DailyReportAsync(TaskOrchestrationContext context)
    {
        Match found = Regex.Match(context.InstanceId, @"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d");
        if (!found.Success)
        {
            throw new InvalidOperationException("the id has no planned time; start this with a schedule");
        }

        var planned = DateTimeOffset.Parse($"{found.Value}Z", CultureInfo.InvariantCulture);
        await context.CallActivityAsync("send_mail", $"Report for {planned:yyyy-MM-dd}");
    }

    static void SendSms(TaskActivityContext context, string text)
    {
        Console.WriteLine("The SMS gateway is down.");
        throw new IOException("the SMS gateway is down");
    }

    static void Book(TaskActivityContext context, string booking)
    {
        if (booking.EndsWith("/yacht"))
        {
            throw new InvalidOperationException("no yacht is free");
        }

        Console.WriteLine($"Booked {booking}.");
    }

    public static void AddPatterns(this DurableTaskRegistry tasks)
    {
        tasks.AddOrchestratorFunc<string[], int>("total_price", TotalPriceAsync);
        tasks.AddOrchestratorFunc<string[], int>("quote", QuoteAsync);
        tasks.AddOrchestratorFunc<string, string>("notify", NotifyAsync);
        tasks.AddOrchestratorFunc<string, string>("review", ReviewAsync);
        tasks.AddOrchestratorFunc<string[], string>("trip", TripAsync);
        tasks.AddOrchestratorFunc<int, string?>("track_parcel", TrackParcelAsync);
        tasks.AddOrchestratorFunc<string, string>("reserve", ReserveAsync);
        tasks.AddOrchestratorFunc("daily_report", DailyReportAsync);
        tasks.AddOrchestratorFunc<Subscription.Account>("subscription", Subscription.RunAsync);
        tasks.AddEntity<Stock>("stock");

        tasks.AddActivityFunc<string, int>("get_price", (_, item) => 10 * item.Length);
        tasks.AddActivityFunc<string>("send_sms", SendSms);
        tasks.AddActivityFunc<string>("send_mail", (_, text) => Console.WriteLine($"Mail: {text}"));
        tasks.AddActivityFunc<string>("book", Book);
        tasks.AddActivityFunc<string>("release", (_, booking) => Console.WriteLine($"Released {booking}."));
        tasks.AddActivityFunc<int, bool>("is_delivered", (_, check) => check >= 3);
        tasks.AddActivityFunc<Invoice>("bill", Subscription.Bill);
    }
}
