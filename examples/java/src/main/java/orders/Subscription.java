package orders;

import com.microsoft.durabletask.TaskActivityContext;
import com.microsoft.durabletask.TaskCanceledException;
import com.microsoft.durabletask.TaskOrchestrationContext;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.ZoneOffset;
import java.util.ArrayList;
import java.util.List;

/** A subscription that bills every 30 days, and takes plan changes and a cancellation as events. */
final class Subscription {
    /** A real payment service charges each key at most once. */
    record Invoice(String key, String plan) {}

    record Change(String id, String plan) {}

    static final class Account {
        public String plan;
        public String due; // the first day of the next period
        public List<String> changes = new ArrayList<>(); // the ids of the last ten changes
    }

    static void run(TaskOrchestrationContext ctx) {
        Account account = ctx.getInput(Account.class);
        ctx.setCustomStatus(account);
        LocalDate due = LocalDate.parse(account.due);
        Instant renewal = due.atStartOfDay().toInstant(ZoneOffset.UTC);
        while (true) {
            Change change;
            try {
                change = ctx.waitForExternalEvent("change", timeoutUntil(ctx, renewal), Change.class).await();
            } catch (TaskCanceledException timeout) {
                break; // A wait that has timed out takes no later event.
            }
            account.plan = change.plan();
            account.changes.add(change.id());
            if (account.changes.size() > 10) {
                account.changes.remove(0);
            }
            ctx.setCustomStatus(account);
            if (account.plan.equals("cancelled")) {
                ctx.complete(null);
                return;
            }
        }

        ctx.callActivity("bill", new Invoice(ctx.getInstanceId() + "/" + due, account.plan)).await();
        account.due = due.plusDays(30).toString();
        ctx.continueAsNew(account, true);
    }

    /** Only a positive timeout creates a timer, which fires after the events that have piled up. */
    static Duration timeoutUntil(TaskOrchestrationContext ctx, Instant renewal) {
        Instant now = ctx.getCurrentInstant();
        return now.isBefore(renewal) ? Duration.between(now, renewal) : Duration.ofMillis(1);
    }

    static Void bill(TaskActivityContext ctx) {
        Invoice invoice = ctx.getInput(Invoice.class);
        System.out.println("Billed " + invoice.key() + " for the plan " + invoice.plan() + ".");
        return null;
    }
}
