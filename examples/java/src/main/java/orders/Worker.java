package orders;

import static io.grpc.Metadata.ASCII_STRING_MARSHALLER;
import static java.nio.charset.StandardCharsets.UTF_8;

import com.microsoft.durabletask.DurableTaskGrpcWorkerBuilder;
import com.microsoft.durabletask.TaskActivity;
import com.microsoft.durabletask.TaskActivityFactory;
import com.microsoft.durabletask.TaskOrchestration;
import com.microsoft.durabletask.TaskOrchestrationFactory;
import io.grpc.Channel;
import io.grpc.ClientInterceptors;
import io.grpc.Metadata;
import io.grpc.stub.MetadataUtils;
import java.net.URLEncoder;
import java.time.Duration;
import java.util.StringJoiner;
import java.util.logging.Logger;

/** Runs the orchestrations and activities until you stop it. */
public final class Worker {
    /** A worker of the SDK runs one work item at a time, so a process needs several. */
    private static final int THREADS = 4;
    private static final Logger SDK_LOG = Logger.getLogger("com.microsoft.durabletask");

    // Without this option, the SDK wakes an orchestration after three days, however long its timer is.
    final DurableTaskGrpcWorkerBuilder builder =
        new DurableTaskGrpcWorkerBuilder().maximumTimerInterval(Duration.ofDays(36_500));

    private final StringJoiner orchestrations = new StringJoiner(",");
    private final StringJoiner activities = new StringJoiner(",");

    public static void main(String[] arguments) throws Exception {
        // The SDK would warn of each health ping of the server.
        SDK_LOG.setFilter(entry -> !entry.getMessage().contains("dropped an unknown"));

        var worker = new Worker();
        worker.addOrchestration("order", Order::run);
        worker.addOrchestration("undo_order", Order::undo);
        worker.addActivity("charge", Activities::charge);
        worker.addActivity("refund", Activities::refund);
        worker.addActivity("ship", Activities::ship);
        Patterns.addTo(worker);

        for (int thread = 0; thread < THREADS; thread++) {
            worker.builder.grpcChannel(worker.withNames(Connection.open())).build().start();
        }
        System.out.println("The worker is running.");
    }

    void addOrchestration(String name, TaskOrchestration code) {
        record Factory(String getName, TaskOrchestration create) implements TaskOrchestrationFactory {}
        builder.addOrchestration(new Factory(name, code));
        orchestrations.add(encode(name));
    }

    void addActivity(String name, TaskActivity code) {
        record Factory(String getName, TaskActivity create) implements TaskActivityFactory {}
        builder.addActivity(new Factory(name, Failures.reportedInFull(code)));
        activities.add(encode(name));
    }

    /** States the registered names, so that the server leaves all other work to other workers. */
    private Channel withNames(Channel channel) {
        var headers = new Metadata();
        String names = "orchestrations=" + orchestrations + "; activities=" + activities;
        headers.put(Metadata.Key.of("durahub-names", ASCII_STRING_MARSHALLER), names);
        return ClientInterceptors.intercept(channel, MetadataUtils.newAttachHeadersInterceptor(headers));
    }

    private static String encode(String name) {
        return URLEncoder.encode(name, UTF_8).replace("+", "%20");
    }
}
