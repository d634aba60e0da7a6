package durahub.junit;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;
import static org.junit.platform.engine.discovery.DiscoverySelectors.selectClass;

import com.microsoft.durabletask.DurableTaskGrpcWorkerBuilder;
import com.microsoft.durabletask.TaskActivity;
import com.microsoft.durabletask.TaskActivityFactory;
import com.microsoft.durabletask.TaskOrchestration;
import com.microsoft.durabletask.TaskOrchestrationContext;
import com.microsoft.durabletask.TaskOrchestrationFactory;
import io.grpc.StatusRuntimeException;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.net.Socket;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

@Timeout(60)
class DurahubExtensionTest {
    static final Duration PATIENCE = Duration.ofSeconds(30);

    final DurahubExtension durahub = new DurahubExtension();

    @AfterEach
    void stop() {
        durahub.stop();
    }

    static void trial(TaskOrchestrationContext ctx) {
        var began = ctx.getCurrentInstant();
        ctx.createTimer(Duration.ofDays(2)).await();
        ctx.complete(Duration.between(began, ctx.getCurrentInstant()).toDays());
    }

    void startTrial() throws Exception {
        durahub.start();
        record Factory(String getName, TaskOrchestration create) implements TaskOrchestrationFactory {}
        durahub.worker(new DurableTaskGrpcWorkerBuilder().addOrchestration(new Factory("trial", DurahubExtensionTest::trial)));
        durahub.client().scheduleNewOrchestrationInstance("trial", null, "t");
        durahub.client().waitForInstanceStart("t", PATIENCE);
    }

    int daysOfTrial() throws Exception {
        return durahub.client().waitForInstanceCompletion("t", PATIENCE, true).readOutputAs(Integer.class);
    }

    static void assertFails(String text, Executable code) {
        String message = assertThrows(RuntimeException.class, code).getMessage();
        assertTrue(message.contains(text), message);
    }

    @Test
    void skipsTimeInTheTaskHubOfTheFile(@TempDir Path folder) throws Exception {
        Path file = Files.writeString(folder.resolve("my hub.toml"), "task_hub = \"shop\"");
        durahub.apply(file.toString()).skipTime();
        startTrial();
        assertEquals(2, daysOfTrial());
        assertTrue(durahub.run("instance", "list", "--task-hub=shop").contains("trial"));
    }

    @Test
    void aPausedScheduleStartsNoRunInSkippedTime(@TempDir Path folder) throws Exception {
        Path file = Files.writeString(folder.resolve("hub.toml"), "schedules.hourly = { every = '1h', start = 'trial' }");
        durahub.apply(file.toString()).pauseSchedules().skipTime();
        startTrial();
        assertEquals(2, daysOfTrial());
        assertTrue(durahub.run("schedule", "list").contains("paused"));
        assertEquals("1", durahub.run("instance", "list", "--count").strip());
    }

    @Test
    void advanceFiresOnlyDueTimers() throws Exception {
        startTrial();
        var began = durahub.now();
        assertEquals(1, Duration.between(began, durahub.advance(Duration.ofDays(1))).toDays());
        assertTrue(durahub.client().getInstanceMetadata("t", false).isRunning());
        durahub.advance(Duration.ofDays(1));
        assertEquals(2, daysOfTrial());
    }

    @Test
    void stopEndsTheWorkersAndForgetsTheInstances() throws Exception {
        startTrial();
        String endpoint = durahub.endpoint();
        durahub.stop();
        awaitClosed(endpoint);
        for (Thread thread : Thread.getAllStackTraces().keySet()) {
            if (thread.getName().startsWith("durahub-")) {
                thread.join();
            }
        }
        durahub.start();
        assertFails("ended with code", () -> durahub.run("instance", "get", "t"));
    }

    @Test
    void mistakesNameTheirRemedy() {
        assertFails("@RegisterExtension", durahub::client);
        assertFails("missing.toml", new DurahubExtension().apply("missing.toml")::start);
        durahub.start();
        assertFails("not static", durahub::start);
        assertFails("where you create", durahub::skipTime);
        assertFails("0 or more", () -> durahub.advance(Duration.ofDays(-1)));
    }

    /** Maven does not run nested classes by itself. */
    static class Failing {
        @RegisterExtension
        final DurahubExtension durahub = new DurahubExtension();

        @Test
        void fails() {
            durahub.client().scheduleNewOrchestrationInstance("forgotten");
            fail();
        }
    }

    @Test
    void aFailedTestPrintsWhatItsInstancesWaitFor() {
        var printed = new ByteArrayOutputStream();
        PrintStream original = System.err;
        System.setErr(new PrintStream(printed));
        try {
            LauncherFactory.create().execute(LauncherDiscoveryRequestBuilder.request().selectors(selectClass(Failing.class)).build());
        } finally {
            System.setErr(original);
        }
        assertTrue(printed.toString().contains("No worker is connected"), printed.toString());
    }

    @Test
    void endlessRetriesSkipTheirPausesAndTheReportNamesTheError(@TempDir Path folder) throws Exception {
        Path file = Files.writeString(folder.resolve("hub.toml"), "activities.pay.retry_for = 'forever'");
        durahub.apply(file.toString()).skipTime().start();
        var attempts = new Semaphore(0);
        record Orchestration(String getName, TaskOrchestration create) implements TaskOrchestrationFactory {}
        record Activity(String getName, TaskActivity create) implements TaskActivityFactory {}
        durahub.worker(new DurableTaskGrpcWorkerBuilder()
            .addOrchestration(new Orchestration("payout", ctx -> ctx.callActivity("pay").await()))
            .addActivity(new Activity("pay", ctx -> {
                attempts.release();
                throw new IllegalStateException("the bank is down");
            })));
        var client = durahub.client();
        String id = client.scheduleNewOrchestrationInstance("payout");

        // In real time, the later pauses would take minutes.
        assertTrue(attempts.tryAcquire(20, PATIENCE.toSeconds(), TimeUnit.SECONDS));
        assertThrows(TimeoutException.class, () -> client.waitForInstanceCompletion(id, Duration.ofSeconds(1), false));
        String report = durahub.report();
        assertTrue(report.contains("(IllegalStateException)") && report.contains("Last error: the bank is down"), report);
    }

    void startHeldInstance() {
        durahub.start();
        durahub.run("hub", "set", durahub.taskHub(), "--hold-on=bugs");
        record Factory(String getName, TaskOrchestration create) implements TaskOrchestrationFactory {}
        durahub.worker(new DurableTaskGrpcWorkerBuilder()
            .addOrchestration(new Factory("share", ctx -> ctx.complete(100 / ctx.getInput(Integer.class)))));
        durahub.client().scheduleNewOrchestrationInstance("share", 0, "s");
    }

    @Test
    void aWaitForAHeldInstanceThrowsItsErrorUnlessASettingIsOff() {
        startHeldInstance();
        assertThrows(StatusRuntimeException.class, () -> durahub.client().waitForInstanceStart("s", PATIENCE));
        assertFails("ArithmeticException: / by zero", () -> durahub.client().waitForInstanceCompletion("s", PATIENCE, false));

        durahub.stop();
        durahub.setting("fail_waits_on_hold", "false");
        startHeldInstance();
        assertThrows(TimeoutException.class, () -> durahub.client().waitForInstanceCompletion("s", Duration.ofSeconds(1), false));
    }

    static class Crashing {
        public static void main(String[] arguments) {
            var durahub = new DurahubExtension();
            durahub.start();
            System.out.print(durahub.endpoint());
            Runtime.getRuntime().halt(1);
        }
    }

    static String crashWith(Map<String, String> variables) throws IOException {
        String java = ProcessHandle.current().info().command().orElseThrow();
        var builder = new ProcessBuilder(java, "-cp", System.getProperty("java.class.path"), Crashing.class.getName());
        builder.redirectErrorStream(true).environment().putAll(variables);
        return new String(builder.start().getInputStream().readAllBytes());
    }

    @Test
    void theServerIgnoresVariablesAndEndsWithACrashedTest() throws Exception {
        String printed = crashWith(Map.of("DURAHUB_PARTITIONS", "wrong"));
        assertTrue(printed.contains("http://"), printed);
        awaitClosed(printed.substring(printed.indexOf("http://")));
    }

    @Test
    void aMissingProgramNamesTheVariable() throws Exception {
        String printed = crashWith(Map.of("DURAHUB_PROGRAM", "/missing/durahub"));
        assertTrue(printed.contains("cannot run /missing/durahub; put"), printed);
    }

    static void awaitClosed(String endpoint) throws InterruptedException {
        while (true) {
            try {
                new Socket("127.0.0.1", URI.create(endpoint).getPort()).close();
            } catch (IOException refused) {
                return;
            }
            Thread.sleep(20);
        }
    }
}
