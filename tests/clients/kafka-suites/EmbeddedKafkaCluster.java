package org.apache.kafka.streams.integration.utils;

import java.util.*;
import java.util.function.Function;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.server.util.MockTime;
import vltava.Nodes;

/** Replaces the cluster of the tests of Streams. It has only the members that they use. */
public class EmbeddedKafkaCluster {
    /** The tests rely on these settings. */
    private static final Map<String, String> DEFAULTS = Map.of(
        "group.initial.rebalance.delay.ms", "0",
        "group.min.session.timeout.ms", "0",
        "group.streams.min.heartbeat.interval.ms", "100",
        "group.streams.min.session.timeout.ms", "100");

    public final MockTime time;
    private final int count;
    private final Map<Object, Object> properties = new HashMap<>(DEFAULTS);
    private final Map<Integer, Map<String, String>> overrides;
    private Nodes nodes;

    public EmbeddedKafkaCluster(int count) { this(count, new Properties()); }
    public EmbeddedKafkaCluster(int count, Properties properties) { this(count, properties, Map.of()); }

    public EmbeddedKafkaCluster(int count, Properties properties, Map<Integer, Map<String, String>> overrides) {
        this(count, properties, overrides, System.currentTimeMillis(), System.nanoTime());
    }

    public EmbeddedKafkaCluster(int count, Properties properties, Map<Integer, Map<String, String>> overrides, long ms, long ns) {
        this.count = count;
        this.properties.putAll(properties);
        this.overrides = overrides;
        time = new MockTime(ms, ns);
    }

    public void start() {
        nodes = new Nodes(count, "PLAINTEXT", properties, overrides);
        nodes.start(nodes.ids);
        Nodes.await("all nodes are listed", () -> call(admin -> admin.describeCluster().nodes()).size() == count);
    }

    public void stop() { if (nodes != null) nodes.close(); }
    public String bootstrapServers() { return nodes.bootstrapServers(); }
    public void createTopics(String... names) { List.of(names).forEach(this::createTopic); }
    public void createTopic(String name) { createTopic(name, 1); }
    public void createTopic(String name, int partitions) { createTopic(name, partitions, 1); }
    public void createTopic(String name, int partitions, int replicas) { createTopic(name, partitions, replicas, Map.of()); }

    public void createTopic(String name, int partitions, int replicas, Map<String, String> settings) {
        var topic = new NewTopic(name, partitions, (short) replicas).configs(settings);
        callIgnoring(TopicExistsException.class, admin -> admin.createTopics(List.of(topic)).all());
        if (count > 1) Nodes.await(name + " is listed", () -> getAllTopicsInCluster().contains(name));
    }

    public void deleteTopic(String name) { deleteTopics(name); }
    public void deleteAllTopics() { deleteTopics(call(admin -> admin.listTopics().names()).toArray(String[]::new)); }

    public void deleteTopics(String... names) {
        var topics = new HashSet<>(Arrays.asList(names));
        callIgnoring(UnknownTopicOrPartitionException.class, admin -> admin.deleteTopics(topics).all());
    }

    public Set<String> getAllTopicsInCluster() {
        return call(admin -> admin.listTopics(new ListTopicsOptions().listInternal(true)).names());
    }

    public Properties getLogConfig(String name) {
        var topic = new ConfigResource(ConfigResource.Type.TOPIC, name);
        var settings = new Properties();
        call(admin -> admin.describeConfigs(List.of(topic)).all()).get(topic).entries().stream()
            .filter(it -> it.source() == ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG)
            .forEach(it -> settings.put(it.name(), it.value()));
        return settings;
    }

    public void setGroupSessionTimeout(String group, int ms) { set(group, "session.timeout.ms", ms); }
    public void setGroupHeartbeatTimeout(String group, int ms) { set(group, "heartbeat.interval.ms", ms); }
    public void setGroupStandbyReplicas(String group, int replicas) { set(group, "num.standby.replicas", replicas); }
    public void setGroupStreamsInitialRebalanceDelay(String group, int ms) { set(group, "initial.rebalance.delay.ms", ms); }

    private void set(String group, String key, int value) {
        var resource = new ConfigResource(ConfigResource.Type.GROUP, group);
        var change = new AlterConfigOp(new ConfigEntry("streams." + key, "" + value), AlterConfigOp.OpType.SET);
        call(admin -> admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all());
    }

    private <T> T call(Function<Admin, KafkaFuture<T>> request) {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrapServers()))) {
            return request.apply(admin).toCompletionStage().toCompletableFuture().join();
        }
    }

    private void callIgnoring(Class<?> expected, Function<Admin, KafkaFuture<Void>> request) {
        try {
            call(request);
        } catch (RuntimeException error) {
            if (!expected.isInstance(error.getCause())) throw error;
        }
    }
}
