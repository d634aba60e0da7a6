package orders;

import com.microsoft.durabletask.DurableTaskGrpcWorkerBuilder;
import com.microsoft.durabletask.TaskActivity;
import com.microsoft.durabletask.TaskActivityFactory;
import com.microsoft.durabletask.TaskOrchestration;
import com.microsoft.durabletask.TaskOrchestrationContext;
import com.microsoft.durabletask.TaskOrchestrationFactory;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.Map;

/** {@code subscription_worker.py} in Java. It is compiled together with the files of examples/java. */
final class SubscriptionWorker {
    private record OrchestrationFactory(String getName, TaskOrchestration create) implements TaskOrchestrationFactory {}

    private record ActivityFactory(String getName, TaskActivity create) implements TaskActivityFactory {}

    private record Context(TaskOrchestrationContext real, Map<String, Integer> prices, Instant start, long speed)
        implements InvocationHandler {

        TaskOrchestrationContext proxy() {
            Class<?>[] interfaces = {TaskOrchestrationContext.class};
            return (TaskOrchestrationContext) Proxy.newProxyInstance(getClass().getClassLoader(), interfaces, this);
        }

        @Override
        public Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
            switch (method.getName()) {
                case "getCurrentInstant" -> {
                    return Instant.EPOCH.plus(Duration.between(start, real.getCurrentInstant()).multipliedBy(speed));
                }
                // The SDK creates no timer for less than a millisecond.
                case "waitForExternalEvent" -> arguments[1] = ((Duration) arguments[1]).dividedBy(speed).plusMillis(1);
                case "callActivity" -> {
                    if (prices.get(((Subscription.Invoice) arguments[1]).plan()) <= 0) {
                        throw new IllegalStateException("each plan has a price");
                    }
                }
                default -> { }
            }
            try {
                return method.invoke(real, arguments);
            } catch (InvocationTargetException wrapper) {
                throw wrapper.getCause();
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        var prices = new HashMap<>(Map.of("basic", 10, "plus", 20, "pro", 30));
        if (!arguments[0].equals("broken")) {
            prices.put("legacy", 7);
        }
        Instant start = Instant.ofEpochSecond(Long.parseLong(arguments[1]));
        long speed = Long.parseLong(arguments[2]);
        TaskOrchestration subscription = ctx -> Subscription.run(new Context(ctx, prices, start, speed).proxy());

        new DurableTaskGrpcWorkerBuilder()
            .grpcChannel(Connection.open())
            .maximumTimerInterval(Duration.ofDays(36_500))
            .addOrchestration(new OrchestrationFactory("subscription", subscription))
            .addActivity(new ActivityFactory("bill", Subscription::bill))
            .build()
            .start();
        System.in.readAllBytes();
        System.exit(0);
    }
}
