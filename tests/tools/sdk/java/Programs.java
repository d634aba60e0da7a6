// Durable Task programs in Java, run against Durahub with the unmodified SDK.
//
//     java Programs NAME --endpoint HOST:PORT --task-hub HUB
//
// runs one program and prints `ok NAME`, or exits with an error code and a message. `--list` prints the names of all
// programs. tests/tools/sdk/mod.rs builds and runs them. The numbers of rules are those of proto/CONTRACT.md.

import com.microsoft.durabletask.*;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.stream.IntStream;

final class Programs {
    interface Program {
        void run(Hub hub) throws Exception;
    }

    static final Map<String, Program> PROGRAMS = Map.ofEntries(
        Map.entry("chain", Programs::chain),
        Map.entry("fan_out", Programs::fanOut),
        Map.entry("event_or_timer", Programs::eventOrTimer),
        Map.entry("retry", Programs::retry),
        Map.entry("sub_orchestrations", Programs::subOrchestrations),
        Map.entry("terminate", Programs::terminate),
        Map.entry("inbox", Programs::inbox),
        Map.entry("busy_worker", Programs::busyWorker),
        Map.entry("late_worker", Programs::lateWorker),
        Map.entry("worker_killed", Programs::workerKilled),
        Map.entry("server_killed", Programs::serverKilled));

    /** Calls the activity `step` for each number below the input, in sequence. Returns the results. */
    static final TaskOrchestration SEQUENCE = ctx -> ctx.complete(
        IntStream.range(0, ctx.getInput(int.class)).mapToObj(number -> step(ctx, number).await()).toList());

    /** Like SEQUENCE, but the calls are parallel. */
    static final TaskOrchestration PARALLEL = ctx -> ctx.complete(
        ctx.allOf(IntStream.range(0, ctx.getInput(int.class)).mapToObj(number -> step(ctx, number)).toList()).await());

    /** Returns the payload of the event `answer`. The input is the time limit in milliseconds. */
    static final TaskOrchestration ASK = ctx -> {
        var limit = Duration.ofMillis(ctx.getInput(long.class));
        try {
            ctx.complete(ctx.waitForExternalEvent("answer", limit, String.class).await());
        } catch (TaskCanceledException expired) {
            ctx.complete("no answer");
        }
    };

    static final Map<String, TaskOrchestration> COMMON = Map.of("sequence", SEQUENCE, "parallel", PARALLEL, "ask", ASK);
    static final TaskActivity SQUARE = ctx -> ctx.getInput(int.class) * ctx.getInput(int.class);
    static final long HOUR = Duration.ofHours(1).toMillis();

    static Task<Object> step(TaskOrchestrationContext ctx, int number) {
        return ctx.callActivity("step", number, Object.class);
    }

    static void chain(Hub hub) throws Exception {
        hub.startWorker(COMMON, Map.of("step", SQUARE));
        equal(hub.output(hub.start("sequence", 4)), List.of(0, 1, 4, 9), "results");
    }

    static void fanOut(Hub hub) throws Exception {
        hub.startWorker(COMMON, Map.of("step", SQUARE));
        var squares = IntStream.range(0, 20).mapToObj(number -> number * number).toList();
        equal(hub.output(hub.start("parallel", 20)), squares, "results in order");
    }

    static void eventOrTimer(Hub hub) throws Exception {
        hub.startWorker(COMMON, Map.of());
        var answered = hub.start("ask", HOUR);
        equal(hub.output(hub.start("ask", 100)), "no answer", "output after the timer");
        hub.client.raiseEvent(answered, "answer", "yes");
        equal(hub.output(answered), "yes", "output after the event");
    }

    /** An activity fails four times. Two attempts are too few for it, and three more are enough. */
    static void retry(Hub hub) throws Exception {
        var attempts = new AtomicInteger();
        TaskActivity unreliable = ctx -> {
            if (attempts.incrementAndGet() < 5) throw new IllegalStateException("attempt " + attempts);
            return "done";
        };
        TaskOrchestration retries = ctx -> {
            var options = new TaskOptions(new RetryPolicy(ctx.getInput(int.class), Duration.ofMillis(10)));
            ctx.complete(ctx.callActivity("unreliable", null, options, String.class).await());
        };
        hub.startWorker(Map.of("retries", retries), Map.of("unreliable", unreliable));
        var failed = hub.finish(hub.start("retries", 2), OrchestrationRuntimeStatus.FAILED);
        var message = failed.getFailureDetails().getErrorMessage();
        equal(message.contains("attempt 2"), true, "the last error is in \"" + message + "\"");
        equal(hub.output(hub.start("retries", 3)), "done", "output");
        equal(attempts.get(), 5, "attempts");
    }

    static void subOrchestrations(Hub hub) throws Exception {
        TaskOrchestration parent =
            ctx -> ctx.complete(ctx.callSubOrchestrator("sequence", 3, "child", Object.class).await());
        hub.startWorker(Map.of("parent", parent, "sequence", SEQUENCE), Map.of("step", SQUARE));
        equal(hub.output(hub.start("parent", null)), List.of(0, 1, 4), "output of the parent");
        equal(hub.output("child"), List.of(0, 1, 4), "output of the child");
    }

    static void terminate(Hub hub) throws Exception {
        hub.startWorker(COMMON, Map.of());
        var instance = hub.start("ask", HOUR);
        hub.client.waitForInstanceStart(instance, Hub.PATIENCE);
        hub.client.terminate(instance, "enough");
        var state = hub.finish(instance, OrchestrationRuntimeStatus.TERMINATED);
        equal(state.readOutputAs(String.class), "enough", "output");
    }

    /** The manual's `inbox` handles a stream of events in order. An event to the own instance follows the unread ones (R4.56). */
    static void inbox(Hub hub) throws Exception {
        var handled = new CopyOnWriteArrayList<Integer>();
        TaskOrchestration inbox = ctx -> {
            step(ctx, ctx.waitForExternalEvent("hook", int.class).await()).await();
            ctx.continueAsNew(null, true);
        };
        TaskOrchestration postpone = ctx -> {
            var event = ctx.waitForExternalEvent("hook", String.class).await();
            if (!ctx.getInput(boolean.class)) {
                ctx.complete(List.of(event, ctx.waitForExternalEvent("hook", String.class).await()));
                return;
            }
            // Without a step in between, this SDK would also carry over the event that it has read.
            ctx.createTimer(Duration.ofMillis(1)).await();
            ctx.sendEvent(ctx.getInstanceId(), "hook", event);
            ctx.continueAsNew(false, true);
        };
        var postponing = hub.start("postpone", true);
        hub.client.raiseEvent(postponing, "hook", "postponed");
        hub.client.raiseEvent(postponing, "hook", "unread");
        hub.startWorker(Map.of("inbox", inbox, "postpone", postpone), Map.of("step", ctx -> handled.add(ctx.getInput(int.class))));
        equal(hub.output(postponing), List.of("unread", "postponed"), "the own event is the last");

        var numbers = IntStream.range(0, 100).boxed().toList();
        var instance = hub.start("inbox", null);
        numbers.forEach(number -> hub.client.raiseEvent(instance, "hook", number));
        until("all events are handled", () -> handled.size() >= numbers.size());
        equal(handled, numbers, "handled events");
    }

    /** An activity that blocks its worker until the program releases it. */
    static final class Blocker implements TaskActivity {
        volatile boolean entered;
        volatile boolean released;

        public Object run(TaskActivityContext ctx) {
            entered = true;
            // A time limit here would free the worker, and the program could then pass by mistake.
            while (!released) pause();
            return "blocker";
        }
    }

    /** New orchestrations go to an idle worker, and do not wait for a worker that runs an activity (R3.22). */
    static void busyWorker(Hub hub) throws Exception {
        var blocker = new Blocker();
        hub.startWorker(COMMON, Map.of("step", blocker));
        var blocked = hub.start("sequence", 1);
        until("the first worker is busy", () -> blocker.entered);
        var early = hub.start("sequence", 0);
        hub.startWorker(COMMON, Map.of("step", SQUARE));
        equal(hub.output(early), List.of(), "output of the instance that is older than the idle worker");
        for (int round = 0; round < 4; round++) {
            equal(hub.output(hub.start("sequence", 2)), List.of(0, 1), "results of the idle worker");
        }
        blocker.released = true;
        equal(hub.output(blocked), List.of("blocker"), "results of the busy worker");
    }

    /** A worker gets no activities in advance, so a worker that connects later can run all waiting ones (R3.22). */
    static void lateWorker(Hub hub) throws Exception {
        var blocker = new Blocker();
        hub.startWorker(COMMON, Map.of("step", blocker));
        var instance = hub.start("parallel", 20);
        until("the first worker is busy", () -> blocker.entered);
        var runs = new AtomicInteger();
        hub.startWorker(COMMON, Map.of("step", ctx -> runs.incrementAndGet()));
        until("the second worker has run 19 activities", () -> runs.get() >= 19);
        blocker.released = true;
        equal(Collections.frequency((List<?>) hub.output(instance), "blocker"), 1, "results of the first worker");
    }

    /** Another worker repeats the activity of a killed worker. Earlier results stay (R3.49). */
    static void workerKilled(Hub hub) throws Exception {
        var java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        var victim = new ProcessBuilder(java, "-cp", System.getProperty("java.class.path"),
                "Programs", "--victim", "--endpoint", hub.endpoint, "--task-hub", hub.name)
            .redirectError(ProcessBuilder.Redirect.INHERIT)
            .start();
        var instance = hub.start("sequence", 3);
        equal(victim.inputReader().lines().anyMatch("blocked"::equals), true, "the victim runs the second activity");
        victim.destroyForcibly().waitFor();
        hub.startWorker(COMMON, Map.of("step", ctx -> "heir"));
        equal(hub.output(instance), List.of("victim", "heir", "heir"), "workers of the activities");
    }

    /** The worker process that `workerKilled` kills. It also ends when its parent process ends. */
    static void victim(Hub hub) throws Exception {
        hub.startWorker(COMMON, Map.of("step", ctx -> {
            if (ctx.getInput(int.class) == 0) return "victim";
            System.out.println("blocked");
            return new Blocker().run(ctx);
        }));
        System.in.read();
    }

    /** The worker connects again after a crash of the server. Acknowledged results and events are not lost (R1.43). */
    static void serverKilled(Hub hub) throws Exception {
        var runs = new CopyOnWriteArrayList<Integer>();
        var blocker = new Blocker();
        hub.startWorker(COMMON, Map.of("step", ctx -> {
            runs.add(ctx.getInput(int.class));
            if (ctx.getInput(int.class) == 1) blocker.run(ctx);
            return SQUARE.run(ctx);
        }));
        var running = hub.start("sequence", 3);
        until("the second activity runs", () -> blocker.entered);
        var pending = hub.start("ask", HOUR);
        hub.client.raiseEvent(pending, "answer", "yes");

        var request = Files.createFile(Path.of(System.getenv("DURAHUB_TEST_RESTART")));
        until("tests/tools/sdk/server_killed.rs has restarted the server", () -> Files.notExists(request));
        blocker.released = true;

        // The client of this SDK does not repeat a call that fails on the old connection.
        var restarted = new Hub(hub.endpoint, hub.name);
        equal(restarted.output(running), List.of(0, 1, 4), "results");
        equal(restarted.output(pending), "yes", "payload of the event");
        equal(Collections.frequency(runs, 0), 1, "runs of the activity that completed before the crash");
    }

    static void equal(Object actual, Object expected, String what) {
        if (!expected.equals(actual)) throw new AssertionError(what + ": " + actual + ", expected " + expected);
    }

    static void until(String what, BooleanSupplier condition) {
        var deadline = Instant.now().plus(Hub.PATIENCE);
        while (!condition.getAsBoolean()) {
            if (Instant.now().isAfter(deadline)) throw new AssertionError("did not happen in time: " + what);
            pause();
        }
    }

    static void pause() {
        LockSupport.parkNanos(Duration.ofMillis(10).toNanos());
    }

    /** Runs a worker for tests/tools/deploys until its standard input closes. */
    static void deploy(Hub hub, String version) throws Exception {
        TaskOrchestration order = ctx -> {
            if (version.equals("bad") || version.equals("empty")) return;
            ctx.callActivity(version.equals("renamed") ? "check" : "validate").await();
            if (version.equals("longer")) ctx.callActivity("check").await();
            ctx.waitForExternalEvent("go").await();
        };
        TaskOrchestration eternal = ctx -> {
            String mode = ctx.getInput(String.class);
            if (mode.equals("next")) {
                ctx.callActivity("check").await();
                return;
            }
            var validating = ctx.callActivity("validate");
            if (version.equals("throws")) {
                if (!mode.equals("continues")) throw new IllegalStateException("no currency");
                ctx.continueAsNew("next");
                return;
            }
            validating.await();
            ctx.waitForExternalEvent("go").await();
        };
        TaskOrchestration parent = ctx -> ctx.callSubOrchestrator("order", null, "child", Void.class).await();
        TaskActivity report = ctx -> {
            System.out.println("run " + ctx.getName());
            return null;
        };
        hub.startWorker(Map.of("order", order, "eternal", eternal, "parent", parent), Map.of("check", report, "validate", report));
        System.out.println("started");
        System.in.readAllBytes();
    }

    public static void main(String[] args) {
        // The threads of the workers never end, so both paths need an explicit exit.
        try {
            switch (args[0]) {
                case "--list" -> PROGRAMS.keySet().forEach(System.out::println);
                case "--victim" -> victim(new Hub(args[2], args[4]));
                case "--worker" -> Worker.run(args);
                case "--deploy" -> deploy(new Hub(args[2], "default"), args[1]);
                default -> {
                    PROGRAMS.get(args[0]).run(new Hub(args[2], args[4]));
                    System.out.println("ok " + args[0]);
                }
            }
            System.exit(0);
        } catch (Throwable failure) {
            failure.printStackTrace();
            System.exit(1);
        }
    }
}
