using System.Text.Json;
using Microsoft.DurableTask;

namespace Orders;

public record Purchase(string Item, int Amount, string Card);

/// <summary>The order process of the tutorial, and the handler that refunds a cancelled or failed order.</summary>
public static class Order
{
    public static async Task<string> RunAsync(TaskOrchestrationContext context, Purchase purchase)
    {
        var payment = new Payment(context.NewGuid(), purchase.Amount, purchase.Card);
        await context.CallActivityAsync("charge", payment);

        if (purchase.Amount >= 1000 && !await IsApprovedAsync(context))
        {
            await context.CallActivityAsync("refund", payment);
            return "refunded";
        }

        await context.CallActivityAsync("ship", new Parcel(payment.Key, purchase.Item));
        return "shipped";
    }

    private static async Task<bool> IsApprovedAsync(TaskOrchestrationContext context)
    {
        using var timer = new CancellationTokenSource();
        try
        {
            var timeout = context.CreateTimer(TimeSpan.FromDays(3), timer.Token);
            var approval = context.WaitForExternalEvent<bool>("approval");
            return await Task.WhenAny(approval, timeout) == approval && await approval;
        }
        finally
        {
            timer.Cancel(); // .NET reports an end or a bug only when no timer is open
        }
    }

    public static async Task UndoAsync(TaskOrchestrationContext context, HandlerInput order)
    {
        if (order.Steps.Any(step => step.Name == "ship"))
        {
            throw new InvalidOperationException("the item may have shipped; please check this order");
        }

        // Even a failed attempt may have taken the money. All attempts have one key.
        if (order.Steps.FirstOrDefault(step => step.Name == "charge") is { } charge)
        {
            JsonElement payment = charge.Input[0]; // .NET puts an activity's input into a list
            await context.CallActivityAsync("refund", payment);
        }

        if (order.IsTruncated || order.WasRepaired)
        {
            throw new InvalidOperationException("steps may be missing; please check this order");
        }
    }
}
