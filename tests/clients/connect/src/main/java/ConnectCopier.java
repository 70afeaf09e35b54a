import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.connect.cli.ConnectDistributed;
import org.apache.kafka.connect.errors.AlreadyExistsException;
import org.apache.kafka.connect.runtime.Herder;

/**
 * A worker of Kafka Connect that copies the lines of a file to a topic exactly once: BOOTSTRAP FILE TOPIC INSTANCE.
 * Workers with the same topic form a cluster and share its connector.
 */
public final class ConnectCopier {
    public static void main(String[] arguments) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "error");
        String name = "copier-" + arguments[2];
        Map<String, String> settings = new HashMap<>(Map.of(
            "bootstrap.servers", arguments[0],
            "group.id", name,
            "exactly.once.source.support", "enabled",
            "config.storage.topic", name + "-configs",
            "offset.storage.topic", name + "-offsets",
            "status.storage.topic", name + "-status",
            "key.converter", "org.apache.kafka.connect.storage.StringConverter",
            "value.converter", "org.apache.kafka.connect.storage.StringConverter",
            "listeners", "http://127.0.0.1:" + freePort(),
            "plugin.discovery", "service_load"));
        settings.putAll(Map.of(
            "offset.storage.partitions", "3",
            "status.storage.partitions", "1",
            // Dead workers are replaced at once.
            "scheduled.rebalance.max.delay.ms", "0",
            "session.timeout.ms", "6000",
            "heartbeat.interval.ms", "1000"));
        Map<String, String> connector = Map.of(
            "name", name,
            "connector.class", "FileStreamSource",
            "tasks.max", "1",
            "exactly.once.support", "required",
            "transaction.boundary", "poll",
            "producer.override.transaction.timeout.ms", "10000",
            "file", arguments[1],
            "topic", arguments[2]);
        Herder herder = new ConnectDistributed().startConnect(settings).herder();
        while (!exists(herder, name, connector)) {
            Thread.sleep(500);
        }
        Thread.sleep(Long.MAX_VALUE);
    }

    /** Only the leader of the workers can create a connector. */
    private static boolean exists(Herder herder, String name, Map<String, String> connector) throws Exception {
        var created = new CompletableFuture<Void>();
        herder.putConnectorConfig(name, connector, false, (failure, result) -> {
            if (failure == null) {
                created.complete(null);
            } else {
                created.completeExceptionally(failure);
            }
        });
        try {
            created.get();
            return true;
        } catch (ExecutionException failure) {
            return failure.getCause() instanceof AlreadyExistsException;
        }
    }

    private static int freePort() throws IOException {
        try (var socket = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            return socket.getLocalPort();
        }
    }
}
