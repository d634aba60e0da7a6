package orders;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.microsoft.durabletask.TaskActivity;
import com.microsoft.durabletask.TaskFailedException;
import durahub.junit.DurahubExtension;
import java.time.Duration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;

class FailuresTest {
    record Failure(String type, String message, String stackTrace) {}

    @RegisterExtension
    final DurahubExtension durahub = new DurahubExtension();

    /** Returns what an orchestration learns about the failure of an activity. */
    Failure failureOf(TaskActivity activity) throws Exception {
        var worker = new Worker();
        worker.addActivity("step", activity);
        worker.addOrchestration("caller", ctx -> {
            try {
                ctx.callActivity("step").await();
            } catch (TaskFailedException failure) {
                var details = failure.getErrorDetails();
                ctx.complete(new Failure(details.getErrorType(), details.getErrorMessage(), details.getStackTrace()));
            }
        });
        durahub.worker(worker.builder);

        var client = durahub.client();
        String id = client.scheduleNewOrchestrationInstance("caller");
        return client.waitForInstanceCompletion(id, Duration.ofSeconds(30), true).readOutputAs(Failure.class);
    }

    @Test
    void anExceptionWithoutAMessageFailsOnlyItsActivity() throws Exception {
        Failure failure = failureOf(ctx -> {
            throw new IllegalStateException();
        });

        assertEquals("java.lang.IllegalStateException", failure.message());
        assertTrue(failure.stackTrace().contains("orders.FailuresTest"), failure.stackTrace());
    }

    @Test
    void anExceptionKeepsItsTypeAndItsCause() throws Exception {
        Failure failure = failureOf(ctx -> {
            throw new IllegalStateException("no price", new NumberFormatException("plenty"));
        });

        assertEquals("java.lang.IllegalStateException", failure.type());
        assertEquals("no price", failure.message());
        assertTrue(failure.stackTrace().contains("NumberFormatException.<init>(plenty)"), failure.stackTrace());
    }
}
