package vltava;

import java.io.IOException;
import java.net.*;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.*;
import org.apache.kafka.common.utils.Utils;

/** The processes of a cluster. Their ids start at 0, and their logs go to the output of the JVM. */
public final class Nodes {
    private static final Map<String, String> DEFAULTS = Map.of(
        "default.replication.factor", "1",
        "log.durability", "page-cache",
        "offsets.topic.num.partitions", "3",
        "transaction.state.log.num.partitions", "3",
        // A node on a saturated CPU must not count as failed.
        "cluster.node.timeout.ms", "5000");
    private static final int KAFKA_CONTROLLER_ID = 3000;
    private static int portsTried;

    public final List<Integer> ids;
    public final List<Integer> ports;
    private final List<ProcessBuilder> commands = new ArrayList<>();
    private final Map<Integer, Process> running = new ConcurrentHashMap<>();
    private final Path directory = unchecked(() -> Files.createTempDirectory("nodes"));

    public Nodes(int count, String protocol, Map<?, ?> properties, Map<Integer, Map<String, String>> overrides) {
        ids = IntStream.range(0, count).boxed().toList();
        ports = ids.stream().map(id -> freePort()).toList();
        String peers = ids.stream().map(id -> id + "=127.0.0.1:" + freePort()).collect(Collectors.joining(","));
        var effectiveKeys = List.of(System.getProperty("vltava.keys").split(","));
        for (int id : ids) {
            var command = new ArrayList<>(List.of(System.getProperty("vltava.binary"), "serve", "--admin", "off",
                "--node-id", "" + id, "--data-dir", directory + "/" + id));
            if (count > 1) command.addAll(List.of("--peers", peers));
            var settings = new HashMap<Object, Object>(DEFAULTS);
            // A test that shortens Kafka's timeout needs fast elections.
            if (properties.containsKey("broker.session.timeout.ms")) settings.remove("cluster.node.timeout.ms");
            settings.putAll(properties);
            // Every node can be the controller.
            settings.putAll(overrides.getOrDefault(KAFKA_CONTROLLER_ID, Map.of()));
            settings.putAll(overrides.getOrDefault(id, Map.of()));
            settings.put("listeners", protocol + "://127.0.0.1:" + ports.get(id));
            settings.put("advertised.listeners", protocol + "://localhost:" + ports.get(id));
            settings.forEach((key, value) -> {
                if (effectiveKeys.contains(key) && !isPlugIn(value)) command.addAll(List.of("--set", key + "=" + value));
                else ignore(key.toString(), value);
            });
            commands.add(new ProcessBuilder(command).inheritIO().redirectInput(ProcessBuilder.Redirect.PIPE)
                .redirectOutput(directory.resolve(id + ".out").toFile()));
        }
    }

    private static boolean isPlugIn(Object value) {
        return value.toString().startsWith("org.apache.kafka.") && !value.toString().endsWith(".StandardAuthorizer");
    }

    private static void ignore(String key, Object value) {
        if (isPlugIn(value)) throw new Worker.InsideBroker("a Java class as " + key);
        Worker.report("ignored", key);
    }

    /** Uses the ports of this JVM in turn, so that a client of the previous test does not reach a new node. */
    private static int freePort() {
        int first = Integer.getInteger("vltava.ports.first"), count = Integer.getInteger("vltava.ports.count");
        for (int attempt = 0; attempt < count; attempt++) {
            try (var socket = new ServerSocket(first + portsTried++ % count, 1, InetAddress.getLoopbackAddress())) {
                return socket.getLocalPort();
            } catch (IOException inUse) {
                // Try the next port.
            }
        }
        throw new IllegalStateException("no port is free");
    }

    public String bootstrapServers() {
        return ports.stream().map(port -> "localhost:" + port).collect(Collectors.joining(","));
    }

    public boolean isRunning(int id) {
        return running.containsKey(id);
    }

    /** Starts nodes and waits until they are ready, unless too few are running for that. */
    public synchronized void start(List<Integer> started) {
        started.forEach(id -> running.computeIfAbsent(id, it -> unchecked(commands.get(it)::start)));
        if (running.size() * 2 <= ids.size()) return;
        running.forEach((id, process) -> await("node " + id + " is ready", () -> {
            if (!process.isAlive()) throw new AssertionError("node " + id + " has exited: " + process);
            return Files.readString(directory.resolve(id + ".out")).contains("vltava ready:");
        }));
    }

    public synchronized void stop(int id) {
        Process process = running.get(id);
        if (process == null) return;
        process.destroy();
        if (unchecked(process::waitFor) != 0) throw new AssertionError("node " + id + " has failed: " + process);
        running.remove(id);
    }

    /** Kills the nodes and deletes their data. It fails the test if a node has exited by itself. */
    public synchronized void close() {
        var exited = running.entrySet().stream().filter(it -> !it.getValue().isAlive()).map(Object::toString).toList();
        running.values().forEach(Process::destroyForcibly);
        // Some tests end with their thread interrupted.
        Thread.interrupted();
        running.values().forEach(process -> unchecked(process::waitFor));
        running.clear();
        unchecked(() -> {
            Utils.delete(directory.toFile());
            return null;
        });
        if (!exited.isEmpty()) throw new AssertionError("nodes have exited: " + exited);
    }

    public static void await(String condition, Callable<Boolean> holds) {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(60);
        while (!unchecked(holds)) {
            if (System.nanoTime() > deadline) throw new AssertionError("timed out waiting until " + condition);
            Utils.sleep(25);
        }
    }

    public static <T> T unchecked(Callable<T> action) {
        try {
            return action.call();
        } catch (Exception error) {
            throw new RuntimeException(error);
        }
    }
}
