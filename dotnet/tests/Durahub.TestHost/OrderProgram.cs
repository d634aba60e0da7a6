namespace Durahub.TestHost;

/// <summary>
/// The orchestration Order, for each .NET model. The part of its id before the first hyphen chooses the program.
/// <c>apps/orders.mjs</c> and <c>apps/orders.py</c> have the same programs.
/// </summary>
public abstract class OrderProgram(string id)
{
    protected static readonly TimeSpan Backoff = TimeSpan.FromMilliseconds(10);

    public async Task<string> RunAsync()
    {
        string program = id.Split('-')[0];
        if (program == "batch")
        {
            await Task.WhenAll(CallTwiceAsync($"plain-{id}"), CallTwiceAsync($"approved-{id}"));
            return "done";
        }

        await BookAsync("reserve");
        return await (program switch
        {
            "plain" => ShipAsync(needsApproval: false),
            "approved" => ShipAsync(needsApproval: true),
            "saga" => PayOrReleaseAsync(Task.CompletedTask),
            "insured" => PayOrReleaseAsync(BookAsync("insure")),
            "cancellable" => PayUnlessAsync(EventAsync("Cancel"), Task.CompletedTask),
            "mailed" => PayUnlessAsync(EventAsync("Cancel"), BookAsync("mail")),
            "urgent" => PayTodayAsync(),
            _ => throw new ArgumentException($"There is no program {program}."),
        });
    }

    protected abstract Task<string> CallAsync(Booking booking);

    /// <summary>Calls the order with this id, with a retry policy of two attempts.</summary>
    protected abstract Task CallTwiceAsync(string child);

    protected abstract Task EventAsync(string name);

    protected abstract Task TimerAsync(TimeSpan time, CancellationToken cancellation);

    private Task<string> BookAsync(string action) => CallAsync(new Booking(id, action));

    private async Task<string> ShipAsync(bool needsApproval)
    {
        await BookAsync("pay");
        if (needsApproval)
        {
            await EventAsync("Approve");
        }

        return await BookAsync("ship");
    }

    private async Task<string> PayOrReleaseAsync(Task beside)
    {
        try
        {
            await BookAsync("pay");
            await beside;
            return "paid";
        }
        catch (Exception)
        {
            await BookAsync("release");
            throw;
        }
    }

    private async Task<string> PayUnlessAsync(Task rival, Task beside)
    {
        Task payment = BookAsync("pay");
        if (await Task.WhenAny(payment, rival) == rival)
        {
            return "given up";
        }

        await payment;
        await beside;
        return "paid";
    }

    private async Task<string> PayTodayAsync()
    {
        using var deadline = new CancellationTokenSource();
        try
        {
            return await PayUnlessAsync(TimerAsync(TimeSpan.FromDays(1), deadline.Token), Task.CompletedTask);
        }
        finally
        {
            deadline.Cancel();
        }
    }
}
