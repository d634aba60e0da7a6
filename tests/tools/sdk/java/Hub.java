import com.microsoft.durabletask.*;
import io.grpc.Channel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.stub.MetadataUtils;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.TimeoutException;

/** One task hub of the server under test. It creates clients and workers of the real SDK. */
final class Hub {
    /** This is enough for a debug build on a busy machine. A successful test never waits this long. */
    static final Duration PATIENCE = Duration.ofSeconds(60);

    final String endpoint;
    final String name;
    final DurableTaskClient client;

    Hub(String endpoint, String name) {
        this.endpoint = endpoint;
        this.name = name;
        this.client = new DurableTaskGrpcClientBuilder().grpcChannel(connect()).build();
    }

    /** Opens a connection that sends the header `taskhub`, because the SDK has no option for it (R1.8). */
    private Channel connect() {
        var headers = new Metadata();
        headers.put(Metadata.Key.of("taskhub", Metadata.ASCII_STRING_MARSHALLER), name);
        return ManagedChannelBuilder.forTarget(endpoint)
            .usePlaintext()
            .intercept(MetadataUtils.newAttachHeadersInterceptor(headers))
            .build();
    }

    /** Starts a worker with its own connection. The worker runs until the process ends. */
    void startWorker(Map<String, TaskOrchestration> orchestrators, Map<String, TaskActivity> activities) {
        var builder = new DurableTaskGrpcWorkerBuilder().grpcChannel(connect());
        orchestrators.forEach((key, orchestrator) -> builder.addOrchestration(new TaskOrchestrationFactory() {
            public String getName() { return key; }
            public TaskOrchestration create() { return orchestrator; }
        }));
        activities.forEach((key, activity) -> builder.addActivity(new TaskActivityFactory() {
            public String getName() { return key; }
            public TaskActivity create() { return activity; }
        }));
        builder.build().start();
    }

    /** Starts an orchestration, and returns its instance id. */
    String start(String orchestrator, Object input) {
        return client.scheduleNewOrchestrationInstance(orchestrator, input);
    }

    /** Waits for the end of an instance, and checks its status. */
    OrchestrationMetadata finish(String instance, OrchestrationRuntimeStatus status) throws TimeoutException {
        var state = client.waitForInstanceCompletion(instance, PATIENCE, true);
        if (state.getRuntimeStatus() != status) {
            throw new AssertionError(state + " is not " + status + ": " + state.getFailureDetails().getErrorMessage());
        }
        return state;
    }

    /** Waits until an instance has completed, and returns its output. */
    Object output(String instance) throws TimeoutException {
        return finish(instance, OrchestrationRuntimeStatus.COMPLETED).readOutputAs(Object.class);
    }
}
