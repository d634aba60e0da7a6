package orders;

import com.microsoft.durabletask.TaskCanceledException;
import com.microsoft.durabletask.TaskOrchestrationContext;
import java.time.Duration;
import orders.Activities.Parcel;
import orders.Activities.Payment;

/** The order process of the tutorial, and the handler that refunds a cancelled or failed order. */
final class Order {
    record Purchase(String item, int amount, String card) {}

    static void run(TaskOrchestrationContext ctx) {
        Purchase purchase = ctx.getInput(Purchase.class);
        var payment = new Payment(ctx.newUUID(), purchase.amount(), purchase.card());
        ctx.callActivity("charge", payment).await();

        if (purchase.amount() >= 1000 && !isApproved(ctx)) {
            ctx.callActivity("refund", payment).await();
            ctx.complete("refunded");
            return;
        }

        ctx.callActivity("ship", new Parcel(payment.key(), purchase.item())).await();
        ctx.complete("shipped");
    }

    static boolean isApproved(TaskOrchestrationContext ctx) {
        try {
            var approval = ctx.waitForExternalEvent("approval", Duration.ofDays(3), Boolean.class);
            return Boolean.TRUE.equals(approval.await());
        } catch (TaskCanceledException timeout) {
            return false;
        }
    }

    static void undo(TaskOrchestrationContext ctx) {
        HandlerInput order = ctx.getInput(HandlerInput.class);
        if (order.steps().stream().anyMatch(step -> step.name().equals("ship"))) {
            throw new IllegalStateException("the item may have shipped; please check this order");
        }

        // Even a failed attempt may have taken the money. All attempts have one key.
        var charge = order.steps().stream().filter(step -> step.name().equals("charge")).findFirst();
        if (charge.isPresent()) {
            ctx.callActivity("refund", charge.get().input()).await();
        }

        if (order.isTruncated() || order.wasRepaired()) {
            throw new IllegalStateException("steps may be missing; please check this order");
        }
    }
}
