package orders;

import com.microsoft.durabletask.TaskActivityContext;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.UUID;

/** The steps with side effects. They only print what a real shop would ask of its payment and shipping services. */
final class Activities {
    /** A real payment service charges and refunds each key at most once. */
    record Payment(UUID key, int amount, String card) {}

    record Parcel(UUID key, String item) {}

    @SuppressWarnings("serial")
    static final class CardDeclinedException extends RuntimeException {
        CardDeclinedException(String message) {
            super(message);
        }
    }

    static Void charge(TaskActivityContext ctx) {
        Payment payment = ctx.getInput(Payment.class);
        if (Files.exists(Path.of("bank-is-down"))) {
            System.out.println("The bank does not answer.");
            throw new IllegalStateException("the bank does not answer");
        }
        if ("expired".equals(payment.card())) {
            throw new CardDeclinedException("the card has expired");
        }
        System.out.println("Charged $" + payment.amount() + ".");
        return null;
    }

    /** A real refund names the charge by its key. Without such a charge, it pays nothing, and blocks a late one. */
    static Void refund(TaskActivityContext ctx) {
        System.out.println("Refunded $" + ctx.getInput(Payment.class).amount() + ".");
        return null;
    }

    static Void ship(TaskActivityContext ctx) {
        System.out.println("Shipped the " + ctx.getInput(Parcel.class).item() + ".");
        return null;
    }
}
