using Microsoft.DurableTask;

namespace Orders;

/// <summary>A real payment service charges and refunds each key at most once.</summary>
public record Payment(Guid Key, int Amount, string Card);

public record Parcel(Guid Key, string Item);

/// <summary>The steps with side effects. They only print what a real shop would ask of its services.</summary>
public static class Activities
{
    public class CardDeclinedException(string message) : Exception(message);

    public static void Charge(TaskActivityContext context, Payment payment)
    {
        if (File.Exists("bank-is-down"))
        {
            Console.WriteLine("The bank does not answer.");
            throw new IOException("the bank does not answer");
        }

        if (payment.Card == "expired")
        {
            throw new CardDeclinedException("the card has expired");
        }

        Console.WriteLine($"Charged ${payment.Amount}.");
    }

    // A real refund names the charge by its key. Without such a charge, it pays nothing, and blocks a late one.
    public static void Refund(TaskActivityContext context, Payment payment)
    {
        Console.WriteLine($"Refunded ${payment.Amount}.");
    }

    public static void Ship(TaskActivityContext context, Parcel parcel)
    {
        Console.WriteLine($"Shipped the {parcel.Item}.");
    }
}
