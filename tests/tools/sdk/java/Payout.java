import com.microsoft.durabletask.*;

/** The payout of tests/tools/workers/retries.py. */
final class Payout {
    static final class CardDeclined extends RuntimeException {
        CardDeclined() {
            super("insufficient funds");
        }
    }

    static void addTo(DurableTaskGrpcWorkerBuilder builder) {
        if (System.getenv("OLD_DEPLOY") == null) {
            Worker.addActivity(builder, "pay", context -> pay(context.getInput(String.class)));
        }
        Worker.addOrchestrator(builder, "payout", context -> {
            try {
                context.complete(context.callActivity("pay", context.getInput(String.class), String.class).await());
            } catch (TaskFailedException error) {
                context.complete("refused");
            }
        });
    }

    private static String pay(String seller) {
        if (Worker.hasSignal("outage")) {
            throw new IllegalStateException("the bank is down");
        }
        if (seller.equals("declined")) {
            throw new CardDeclined();
        }
        if (seller.equals("wrapped")) {
            throw new IllegalStateException("cannot pay", new CardDeclined());
        }
        System.out.println("paid " + seller);
        return "paid";
    }
}
