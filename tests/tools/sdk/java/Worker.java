import com.microsoft.durabletask.*;
import io.grpc.*;
import io.grpc.stub.MetadataUtils;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.locks.LockSupport;

/** The worker of tests/tools/workers/faults.rs: `Programs --worker ENDPOINT [TOKEN_FILE]`. */
final class Worker {
    private static final long MILLISECOND = 1_000_000;

    /** Stops the worker when the standard input closes. */
    static void run(String[] args) throws IOException {
        var channel = ManagedChannelBuilder.forTarget(args[1]).usePlaintext();
        if (args.length > 2) {
            channel.intercept(tokenOf(Path.of(args[2])));
        }
        var builder = new DurableTaskGrpcWorkerBuilder().grpcChannel(channel.build());
        addActivity(builder, "step", context -> {
            System.out.println("run " + context.getInput(String.class));
            LockSupport.parkNanos(50 * MILLISECOND);
            return hasSignal("load");
        });
        addActivity(builder, "export", context -> {
            System.out.println("run export");
            while (!hasSignal("export")) {
                LockSupport.parkNanos(50 * MILLISECOND);
            }
            return null;
        });
        addOrchestrator(builder, "load", context -> {
            int number = 0;
            while (!context.callActivity("step", context.getInstanceId() + "/" + number, Boolean.class).await()) {
                number++;
            }
        });
        addOrchestrator(builder, "report", context -> context.callActivity("export").await());
        addOrchestrator(builder, "retried", context -> {
            try {
                context.callActivity("export", null, new TaskOptions(new RetryPolicy(2, Duration.ofMillis(10)))).await();
            } catch (TaskFailedException error) {
                context.complete(error.getErrorDetails().getErrorMessage());
            }
        });
        Saga.addTo(builder);
        Payout.addTo(builder);
        var worker = builder.build();
        worker.start();
        System.out.println("started");
        System.in.readAllBytes();
        worker.stop();
    }

    static boolean hasSignal(String what) {
        return Files.exists(Path.of(System.getenv("SIGNALS"), what));
    }

    /** Gives each call the current token. */
    private static ClientInterceptor tokenOf(Path file) {
        return new ClientInterceptor() {
            public <Q, A> ClientCall<Q, A> interceptCall(MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
                var headers = new Metadata();
                try {
                    headers.put(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER), "Bearer " + Files.readString(file));
                } catch (IOException error) {
                    throw new UncheckedIOException(error);
                }
                return MetadataUtils.newAttachHeadersInterceptor(headers).interceptCall(method, options, next);
            }
        };
    }

    static void addActivity(DurableTaskGrpcWorkerBuilder builder, String name, TaskActivity activity) {
        builder.addActivity(new TaskActivityFactory() {
            public String getName() { return name; }
            public TaskActivity create() { return activity; }
        });
    }

    static void addOrchestrator(DurableTaskGrpcWorkerBuilder builder, String name, TaskOrchestration orchestrator) {
        builder.addOrchestration(new TaskOrchestrationFactory() {
            public String getName() { return name; }
            public TaskOrchestration create() { return orchestrator; }
        });
    }
}
