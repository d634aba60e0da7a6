using Microsoft.DurableTask;

/// <summary>The payout of tests/tools/workers/retries.py.</summary>
internal static class Payout
{
    public static void AddTasks(DurableTaskRegistry tasks)
    {
        if (Environment.GetEnvironmentVariable("OLD_DEPLOY") is null)
        {
            tasks.AddActivityFunc<string, string>("pay", (_, seller) => Pay(seller));
        }

        tasks.AddOrchestratorFunc<string, string>("payout", async (context, seller) =>
        {
            try
            {
                return await context.CallActivityAsync<string>("pay", seller);
            }
            catch (TaskFailedException)
            {
                return "refused";
            }
        });
    }

    private static string Pay(string seller)
    {
        if (Worker.HasSignal("outage"))
        {
            throw new IOException("the bank is down");
        }

        switch (seller)
        {
            case "declined":
                throw new CardDeclinedException();
            case "wrapped":
                throw new InvalidOperationException("cannot pay", new CardDeclinedException());
            default:
                Console.WriteLine($"paid {seller}");
                return "paid";
        }
    }

    private sealed class CardDeclinedException() : Exception("insufficient funds");
}
