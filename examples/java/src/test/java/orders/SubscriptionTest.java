package orders;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;

import durahub.junit.DurahubExtension;
import java.time.Duration;
import java.time.LocalDate;
import java.time.ZoneOffset;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import orders.Subscription.Account;
import orders.Subscription.Change;
import orders.Subscription.Invoice;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

class SubscriptionTest {
    @RegisterExtension
    final DurahubExtension durahub = new DurahubExtension().apply("hub.toml");
    final BlockingQueue<Invoice> invoices = new LinkedBlockingQueue<>();
    final CompletableFuture<Void> bankAnswers = new CompletableFuture<>();

    @BeforeEach
    void startWorker() {
        var worker = new Worker();
        worker.addOrchestration("subscription", Subscription::run);
        worker.addActivity("bill", ctx -> {
            invoices.add(ctx.getInput(Invoice.class));
            return bankAnswers.orTimeout(30, SECONDS).join();
        });
        durahub.worker(worker.builder);
    }

    void change(String id, String plan) {
        durahub.client().raiseEvent("ada", "change", new Change(id, plan));
    }

    @Test
    void changesThatPileUpCountOnce() throws Exception {
        var client = durahub.client();
        var today = LocalDate.ofInstant(durahub.now(), ZoneOffset.UTC);
        client.scheduleNewOrchestrationInstance("subscription", Map.of("plan", "basic", "due", today.toString()), "ada");
        assertEquals(new Invoice("ada/" + today, "basic"), invoices.poll(30, SECONDS));

        // A suspended instance gets all that has piled up in one turn, as after an outage of the worker or a hold.
        // Here, changes surround the result of the charge.
        client.suspendInstance("ada");
        change("1", "team");
        change("2", "basic");
        bankAnswers.complete(null);
        durahub.advance(Duration.ofDays(1));
        change("3", "pro");
        client.resumeInstance("ada");
        durahub.advance(Duration.ofDays(1));

        // A change follows the timer.
        client.suspendInstance("ada");
        durahub.advance(Duration.ofDays(30));
        change("4", "pro");
        client.resumeInstance("ada");
        assertEquals(new Invoice("ada/" + today.plusDays(30), "pro"), invoices.poll(30, SECONDS));
        durahub.advance(Duration.ofDays(1));

        // The timer follows a change and the cancellation.
        client.suspendInstance("ada");
        change("5", "team");
        change("6", "cancelled");
        durahub.advance(Duration.ofDays(30));
        client.resumeInstance("ada");

        var state = client.waitForInstanceCompletion("ada", Duration.ofSeconds(30), true);
        assertEquals(List.of("1", "2", "3", "4", "5", "6"), state.readCustomStatusAs(Account.class).changes);
        assertEquals(List.of(), List.copyOf(invoices));
    }
}
