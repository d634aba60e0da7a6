import com.microsoft.durabletask.*;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;

/** The saga of tests/tools/workers/sagas.rs. */
final class Saga {
    static void addTo(DurableTaskGrpcWorkerBuilder builder) {
        Worker.addActivity(builder, "act", context -> {
            String what = context.getInput(String.class);
            System.out.println("run " + what);
            while (Worker.hasSignal(what)) {
                LockSupport.parkNanos(50_000_000);
            }
            if (what.startsWith("ship")) {
                throw new IllegalStateException(what);
            }
            return null;
        });
        Worker.addOrchestrator(builder, "part", context -> {
            act(context, context.getInput(String.class), false);
            context.waitForExternalEvent("never").await();
        });
        Worker.addOrchestrator(builder, "saga", context -> {
            String point = context.getInput(String.class);
            act(context, "reserve " + point, false);
            act(context, "charge " + point, point.equals("child"));
            if (point.equals("event")) {
                context.waitForExternalEvent("never").await();
            } else if (point.equals("timer")) {
                context.createTimer(Duration.ofDays(1)).await();
            }
            try {
                act(context, "ship " + point, false);
            } catch (TaskFailedException error) {
                act(context, "refund " + point, point.equals("refunding-child"));
                act(context, "release " + point, false);
            }
        });
        Worker.addOrchestrator(builder, "undo", context -> {
            Map<?, ?> end = context.getInput(Map.class);
            for (var verbs : new String[][] {{"charge ", "refund "}, {"reserve ", "release "}}) {
                if (hasCompleted(end, verbs[0] + end.get("input")) && !hasCompleted(end, verbs[1] + end.get("input"))) {
                    act(context, verbs[1] + end.get("input"), false);
                }
            }
        });
    }

    private static void act(TaskOrchestrationContext context, String what, boolean inChild) {
        (inChild ? context.callSubOrchestrator("part", what, String.class) : context.callActivity("act", what, String.class)).await();
    }

    private static boolean hasCompleted(Map<?, ?> step, String what) {
        if (step.get("steps") instanceof List<?> steps) {
            return steps.stream().anyMatch(it -> hasCompleted((Map<?, ?>) it, what));
        }
        return step.get("status").equals("completed") && step.get("input").equals(what);
    }
}
