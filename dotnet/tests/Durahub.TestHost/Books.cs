namespace Durahub.TestHost;

/// <summary>One side effect of an order, such as "pay".</summary>
public sealed record Booking(string Order, string Action);

/// <summary>The side effects of all orders, as files in a directory. The activity Book writes them, and a test reads them.</summary>
public sealed class Books(string directory)
{
    private static readonly object Ledgers = new();

    /// <summary>Waits while the action is held, and fails while it is down. Otherwise it takes effect.</summary>
    public async Task<string> BookAsync(Booking booking)
    {
        await File.WriteAllTextAsync(FileOf(booking, "begun"), "");
        while (File.Exists(FileOf(booking, "held")))
        {
            await Task.Delay(20);
        }

        if (File.Exists(FileOf(booking, "down")))
        {
            string message = await File.ReadAllTextAsync(FileOf(booking, "down"));
            await File.WriteAllTextAsync(FileOf(booking, "failed"), "");
            throw new IOException(message);
        }

        lock (Ledgers)
        {
            File.AppendAllLines(LedgerOf(booking.Order), [booking.Action]);
        }

        return booking.Action;
    }

    public void Break(string order, string action, string message = "the bank is down") => File.WriteAllText(FileOf(new(order, action), "down"), message);

    public void Mend(string order, string action) => File.Delete(FileOf(new(order, action), "down"));

    public void Hold(string order, string action) => File.WriteAllText(FileOf(new(order, action), "held"), "");

    public void Release(string order, string action) => File.Delete(FileOf(new(order, action), "held"));

    public bool HasBegun(string order, string action) => File.Exists(FileOf(new(order, action), "begun"));

    public bool HasFailed(string order, string action) => File.Exists(FileOf(new(order, action), "failed"));

    /// <summary>Returns the actions of an order that have taken effect, such as "reserve pay".</summary>
    public string EffectsOf(string order) => File.Exists(LedgerOf(order)) ? string.Join(' ', File.ReadAllLines(LedgerOf(order))) : "";

    private string LedgerOf(string order) => Path.Combine(directory, $"{order}.ledger");

    private string FileOf(Booking booking, string state) => Path.Combine(directory, $"{booking.Order}.{booking.Action}.{state}");
}
