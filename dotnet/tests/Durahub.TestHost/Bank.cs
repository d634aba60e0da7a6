namespace Durahub.TestHost;

/// <summary>The payout of the .NET apps, and of the tests of DTFx.</summary>
public static class Bank
{
    /// <summary>Adds a line to the file of a seller. The bank is down while the same folder has the file <c>outage</c>.</summary>
    public static string Pay(string account)
    {
        if (File.Exists(Path.Join(Path.GetDirectoryName(account), "outage")))
        {
            throw new IOException("the bank is down");
        }

        switch (Path.GetFileName(account))
        {
            case "declined":
                throw new CardDeclinedException();
            case "wrapped":
                throw new InvalidOperationException("cannot pay", new CardDeclinedException());
            default:
                File.AppendAllLines(account, ["paid"]);
                return "paid";
        }
    }

    /// <summary>Returns the result of a payment, or "refused" if its error has reached the orchestrator.</summary>
    public static async Task<string> ReceiptAsync(Task<string> payment)
    {
        try
        {
            return await payment;
        }
        catch (Exception)
        {
            return "refused";
        }
    }

    private sealed class CardDeclinedException() : Exception("insufficient funds");
}
