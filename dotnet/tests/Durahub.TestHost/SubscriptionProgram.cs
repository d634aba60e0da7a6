using Microsoft.DurableTask;

namespace Durahub.TestHost;

/// <summary>The state that a subscription passes to its next generation. Times are in Unix milliseconds.</summary>
/// <param name="Plan">The name of the plan.</param>
/// <param name="NextPeriod">The start of the first period that is not paid.</param>
/// <param name="PeriodLength">The milliseconds from one period to the next.</param>
/// <param name="Messages">The messages of the customer that have counted so far.</param>
/// <param name="Price">The price of the next period.</param>
public sealed record Subscription(string Plan, long NextPeriod, long PeriodLength, string[] Messages, int Price = 0);

/// <summary>
/// The orchestration Subscribe, for each .NET model. Each generation bills one period. The event Message has the name of a
/// new plan, or "cancel". The output lists these messages.
/// </summary>
/// <param name="id">The id of the instance.</param>
/// <param name="state">The input of the generation.</param>
/// <param name="hasBug">Whether this deploy lacks the price of the plan "gold".</param>
public abstract class SubscriptionProgram(string id, Subscription state, bool hasBug)
{
    private readonly Dictionary<string, int> prices = hasBug ? new() { ["basic"] = 10 } : new() { ["basic"] = 10, ["gold"] = 30 };
    private Task<string> message = null!;

    private bool IsCancelled => state.Messages.Contains("cancel");

    public async Task<string[]> RunAsync()
    {
        message = MessageAsync();
        await ReadMessagesUntilNextPeriodAsync();
        if (IsCancelled)
        {
            return state.Messages;
        }

        // The open wait takes a message that arrives during the billing, so continue-as-new would not pass it on.
        Task billing = BillAsync();
        await ReadMessagesUntilAsync(billing);
        await billing;
        if (!IsCancelled)
        {
            ContinueAsNew(state with { NextPeriod = state.NextPeriod + state.PeriodLength, Price = prices[state.Plan] });
        }

        return state.Messages;
    }

    protected abstract Task<string> CallAsync(Booking booking);

    protected abstract Task<string> MessageAsync();

    protected abstract Task TimerAsync(DateTime due, CancellationToken cancellation);

    /// <summary>Passes the unread events on to the next generation.</summary>
    protected abstract void ContinueAsNew(Subscription subscription);

    private async Task ReadMessagesUntilNextPeriodAsync()
    {
        using var timer = new CancellationTokenSource();
        try
        {
            await ReadMessagesUntilAsync(TimerAsync(DateTime.UnixEpoch.AddMilliseconds(state.NextPeriod), timer.Token));
        }
        finally
        {
            // .NET reports no error while a timer is open.
            timer.Cancel();
        }
    }

    private async Task ReadMessagesUntilAsync(Task end)
    {
        while (!IsCancelled && await Task.WhenAny(message, end) == message)
        {
            string text = await message;
            state = state with { Messages = [.. state.Messages, text] };
            if (!IsCancelled)
            {
                state = state with { Plan = text, Price = prices[text] };
                message = MessageAsync();
            }
        }
    }

    private async Task BillAsync()
    {
        await CallAsync(new Booking(id, $"charge:{state.NextPeriod}"));
        await CallAsync(new Booking(id, "invoice"));
    }
}

/// <summary>The portable SDK and isolated apps have the same context.</summary>
public sealed class PortableSubscription(TaskOrchestrationContext context, Subscription state, bool hasBug)
    : SubscriptionProgram(context.InstanceId, state, hasBug)
{
    protected override Task<string> CallAsync(Booking booking) => context.CallActivityAsync<string>("Book", booking);

    protected override Task<string> MessageAsync() => context.WaitForExternalEvent<string>("Message");

    protected override Task TimerAsync(DateTime due, CancellationToken cancellation) => context.CreateTimer(due, cancellation);

    protected override void ContinueAsNew(Subscription subscription) => context.ContinueAsNew(subscription, preserveUnprocessedEvents: true);
}
