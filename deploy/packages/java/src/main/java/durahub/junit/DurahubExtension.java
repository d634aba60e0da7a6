package durahub.junit;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.microsoft.durabletask.DurableTaskClient;
import com.microsoft.durabletask.DurableTaskGrpcClientBuilder;
import com.microsoft.durabletask.DurableTaskGrpcWorkerBuilder;
import io.grpc.Channel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.stub.MetadataUtils;
import java.net.URI;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.regex.Pattern;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;

/**
 * Gives each test its own server: in memory, on free ports, with its own clock and an empty task hub.
 *
 * <pre>
 * &#64;RegisterExtension
 * final DurahubExtension durahub = new DurahubExtension().apply("hub.toml").skipTimeWhileWaiting();
 * </pre>
 *
 * <p>The program is the one in the variable {@code DURAHUB_PROGRAM}, or else {@code durahub} in PATH. After a failed test, the
 * extension prints the instances and the log of the server. The server ends with the test, even if the JVM is killed.
 *
 * <p>A wait for an instance that {@code hold_on} holds fails at once, unless the setting {@code fail_waits_on_hold} is false.
 */
public final class DurahubExtension implements BeforeEachCallback, AfterEachCallback {
    private final Map<String, String> settings = new HashMap<>(Map.of(
        "ephemeral", "true",
        "exit-when-input-closes", "true",
        "grpc-addr", "127.0.0.1:0",
        "http-addr", "127.0.0.1:0",
        "peer-addr", "127.0.0.1:0",
        "log-format", "text"));
    private final Deque<Runnable> cleanup = new ConcurrentLinkedDeque<>();
    private volatile Program server;

    /** Applies the file of a task hub. Workers and clients then use this task hub. */
    public DurahubExtension apply(String file) {
        return setting("apply", file);
    }

    /** Lets the schedules of the applied file begin paused. */
    public DurahubExtension pauseSchedules() {
        return setting("apply_pause_schedules", "true");
    }

    /** Moves the clock to the next timer whenever no work can run. */
    public DurahubExtension skipTime() {
        return setting("skip_time", "true");
    }

    /** Skips time only while a client waits for an orchestration to finish, so that a test can raise its events first. */
    public DurahubExtension skipTimeWhileWaiting() {
        return setting("skip_time_while_waiting", "true");
    }

    /** Changes a setting of the server, such as {@code setting("max_payload_bytes", "4MiB")}. */
    public DurahubExtension setting(String name, String value) {
        if (server != null) {
            throw new DurahubException("the server is already running; set " + name + " where you create the extension");
        }
        settings.put(name.replaceAll("[._]", "-"), value);
        return this;
    }

    @Override
    public void beforeEach(ExtensionContext context) {
        start();
    }

    @Override
    public void afterEach(ExtensionContext context) {
        try {
            if (server != null && context.getExecutionException().isPresent()) {
                System.err.println("Log of Durahub:\n" + log());
                System.err.println("Instances of Durahub:\n" + report());
            }
        } finally {
            stop();
        }
    }

    /** Starts the server, and waits until it is ready. JUnit calls this before each test. */
    public synchronized void start() {
        if (server != null) {
            throw new DurahubException("the server is already running; parallel tests need a field that is not static");
        }
        var flags = new HashMap<>(settings);
        // Only an ephemeral server accepts this setting.
        flags.putIfAbsent("fail-waits-on-hold", settings.get("ephemeral"));
        var arguments = new ArrayList<>(List.of("serve"));
        flags.forEach((name, value) -> arguments.add("--" + name + "=" + value));
        var started = new Program(arguments, Map.of());
        started.awaitReady();
        cleanup.push(started::kill);
        server = started;
    }

    /** Stops the workers, the clients and the server. JUnit calls this after each test. */
    public synchronized void stop() {
        while (!cleanup.isEmpty()) {
            cleanup.pop().run();
        }
        server = null;
    }

    /** Connects a worker to the task hub, and starts it. Configure the builder as in production, because its options matter. */
    public void worker(DurableTaskGrpcWorkerBuilder builder) {
        // The thread of the SDK's own start() never ends.
        var thread = new Thread(builder.grpcChannel(channel()).build()::startAndBlock, "durahub-worker");
        thread.setDaemon(true);
        thread.start();
        cleanup.push(thread::interrupt);
    }

    /** Returns a new client of the SDK. */
    public DurableTaskClient client() {
        return new DurableTaskGrpcClientBuilder().grpcChannel(channel()).build();
    }

    /** Opens a connection to the task hub, for a client that you create yourself. It closes with the server. */
    public Channel channel() {
        var headers = new Metadata();
        headers.put(Metadata.Key.of("taskhub", Metadata.ASCII_STRING_MARSHALLER), taskHub());
        var channel = ManagedChannelBuilder.forTarget(URI.create(endpoint()).getAuthority())
            .usePlaintext()
            .proxyDetector(address -> null)
            .intercept(MetadataUtils.newAttachHeadersInterceptor(headers))
            .build();
        cleanup.push(channel::shutdownNow);
        return channel;
    }

    /** Moves the clock forward, and fires the timers on the way. Returns the new time of the server. */
    public Instant advance(Duration duration) {
        if (duration.isNegative()) {
            throw new IllegalArgumentException("the duration must be 0 or more, but it is " + duration);
        }
        JsonNode answer = parse(run("time", "advance", duration.toMillis() + "ms", "--output=json"));
        String warning = answer.path("warning").asText("");
        if (!warning.isEmpty()) {
            System.err.println("warning: " + warning);
        }
        return Instant.parse(answer.get("now").asText());
    }

    /** Returns the time of the server, after the running work is done. */
    public Instant now() {
        return advance(Duration.ZERO);
    }

    /** Runs a command for this server, such as {@code run("instance", "list")}, and returns its output. */
    public String run(String... arguments) {
        var command = new Program(List.of(arguments), Map.of("DURAHUB_ENDPOINT", connectionString()));
        int code = command.awaitExit();
        if (code != 0) {
            throw new DurahubException("durahub " + String.join(" ", arguments) + " ended with code " + code + ":\n" + command.log());
        }
        return command.output();
    }

    /** Returns the list of the instances. For five active ones, it adds what they wait for, and their steps. */
    public String report() {
        var parts = new ArrayList<>(List.of(run("instance", "list")));
        JsonNode active = parse(run("instance", "list", "status:pending,running,suspended", "--limit=5", "--output=json"));
        for (JsonNode instance : active.get("instances")) {
            String id = instance.get("instanceId").asText();
            parts.add(run("instance", "get", "--", id));
            parts.add(run("instance", "steps", "--", id));
        }
        return String.join("\n", parts);
    }

    /** Returns the log of the server. */
    public String log() {
        return running().log();
    }

    /** Returns the URL of the gRPC port. */
    public String endpoint() {
        return fromBanner("Endpoint=([^;]+)");
    }

    /** Returns the task hub of the applied file, or {@code default}. */
    public String taskHub() {
        return fromBanner("TaskHub=([^;\\s]+)");
    }

    /** Returns the connection string, for an application that reads one. */
    public String connectionString() {
        return fromBanner("(Endpoint=\\S+)");
    }

    /** Returns the URL of the dashboard and the REST API. */
    public String dashboard() {
        return fromBanner("Dashboard +(\\S+)");
    }

    private Program running() {
        Program current = server;
        if (current == null) {
            throw new DurahubException("the server runs only during a test; put @RegisterExtension on its field, or call start()");
        }
        return current;
    }

    private String fromBanner(String pattern) {
        String banner = running().output();
        var found = Pattern.compile(pattern).matcher(banner);
        if (!found.find()) {
            throw new DurahubException("the server does not offer this address; check its settings:\n" + banner);
        }
        // The server does not listen on ::1, which localhost may mean.
        return found.group(1).replace("//localhost:", "//127.0.0.1:");
    }

    private static JsonNode parse(String json) {
        try {
            return new ObjectMapper().readTree(json);
        } catch (JsonProcessingException error) {
            throw new DurahubException("durahub did not print JSON; use the same version of the program and the extension", error);
        }
    }
}
