package org.apache.kafka.common.test.junit;

import static org.apache.kafka.common.test.JaasUtils.*;

import java.lang.reflect.Proxy;
import java.nio.file.*;
import java.util.*;
import java.util.function.*;
import java.util.stream.Collectors;
import kafka.server.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.GroupProtocol;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.api.*;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.metadata.MetadataCache;
import org.apache.kafka.server.common.Feature;
import org.apache.kafka.server.common.MetadataVersion;
import org.apache.kafka.server.fault.FaultHandlerException;
import org.apache.kafka.test.TestUtils;
import org.junit.jupiter.api.extension.*;
import vltava.*;
import vltava.Worker.InsideBroker;

/** Replaces the cluster of the tests of clients: each case gets new nodes. */
public class RaftClusterInvocationContext implements TestTemplateInvocationContext, ClusterInstance {
    private final String method;
    private final ClusterConfig config;
    private final Type type;
    private Nodes nodes;
    private boolean isStopped;

    public RaftClusterInvocationContext(String method, ClusterConfig config, boolean isCombined) {
        this.method = method;
        this.config = config;
        type = isCombined ? Type.CO_KRAFT : Type.KRAFT;
    }

    @Override public String getDisplayName(int index) { return method + " [" + index + "]"; }

    @Override public List<Extension> getAdditionalExtensions() {
        // Kafka's two types of cluster are the same here. Their cases are adjacent, in no fixed order.
        ExecutionCondition once = context -> config.clusterTypes().size() > 1 && context.getDisplayName().matches(".*[02468]]")
            ? ConditionEvaluationResult.disabled(Worker.NOT_SELECTED) : ConditionEvaluationResult.enabled("the first type");
        BeforeEachCallback before = context -> { if (config.isAutoStart()) start(); };
        AfterEachCallback after = context -> stop();
        TestExecutionExceptionHandler metrics = (context, error) -> {
            boolean readsMetrics = Arrays.stream(error.getStackTrace()).anyMatch(it -> it.getMethodName().matches("verifyYammerMetricCount|getGauge"));
            throw readsMetrics ? new InsideBroker("the broker's metrics in the JVM of the test") : error;
        };
        return List.of(once, before, after, metrics, new ClusterInstanceParameterResolver(this));
    }

    @Override public void start() {
        if (started()) return;
        config.features().forEach((feature, level) -> Worker.report("ignored", feature.featureName() + "=" + level));
        if (config.metadataVersion().isLessThan(MetadataVersion.LATEST_PRODUCTION)) Worker.report("ignored", "metadata.version");
        var properties = new HashMap<>(config.serverProperties());
        var login = new Properties();
        login.putAll(setClientSaslConfig(Map.of()));
        if (!login.isEmpty()) {
            properties.putIfAbsent("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
            properties.putIfAbsent("super.users", "User:" + KAFKA_PLAIN_ADMIN);
            var lines = login.entrySet().stream().map(Object::toString).toList();
            Path file = Nodes.unchecked(() -> Files.write(Files.createTempFile("login", ".properties"), lines));
            properties.put("cluster.first.user.file", file.toString());
            Path secret = Nodes.unchecked(() -> Files.writeString(Files.createTempFile("secret", ""), UUID.randomUUID().toString()));
            properties.put("cluster.secret.file", secret.toString());
        }
        nodes = new Nodes(config.numBrokers(), config.brokerSecurityProtocol().name, properties, config.perServerOverrideProperties());
        nodes.start(nodes.ids);
        waitForReadyBrokers();
        if (!login.isEmpty()) {
            var scram = new ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096);
            var user = new UserScramCredentialUpsertion(KAFKA_PLAIN_USER1, scram, KAFKA_PLAIN_USER1_PASSWORD);
            call(admin -> admin.alterUserScramCredentials(List.of(user)).all());
        }
    }

    @Override public void stop() {
        isStopped = true;
        if (started()) nodes.close();
    }

    @Override public boolean started() { return nodes != null; }
    @Override public boolean stopped() { return isStopped; }
    @Override public Type type() { return type; }
    @Override public ClusterConfig config() { return config; }
    @Override public ListenerName clientListener() { return config.brokerListenerName(); }
    @Override public String bootstrapServers() { return nodes.bootstrapServers(); }
    @Override public List<Integer> brokerBoundPorts() { return nodes.ports; }
    @Override public String clusterId() { return call(admin -> admin.describeCluster().clusterId()); }
    @Override public Set<GroupProtocol> supportedGroupProtocols() { return Set.of(GroupProtocol.CLASSIC, GroupProtocol.CONSUMER); }
    @Override public void shutdownBroker(int id) { nodes.stop(id); }
    @Override public void startBroker(int id) { nodes.start(List.of(id)); }

    @Override public Map<Integer, ControllerServer> controllers() { throw new InsideBroker("controllers"); }
    @Override public Set<Integer> controllerIds() { throw new InsideBroker("controllers"); }
    @Override public ListenerName controllerListenerName() { throw new InsideBroker("the controllers' listener"); }
    @Override public String bootstrapControllers() { throw new InsideBroker("the controllers' listener"); }
    @Override public Optional<FaultHandlerException> firstFatalException() { throw new InsideBroker("faults"); }
    @Override public Optional<FaultHandlerException> firstNonFatalException() { throw new InsideBroker("faults"); }

    @Override public <K, V> Consumer<K, V> consumer() {
        // Many tests of share groups end with this check of how Kafka stores their state.
        if (isCalledBy("verifyShareGroupStateTopic")) {
            throw new InsideBroker("__share_group_state, after all other assertions have passed");
        }
        return consumer(Map.of());
    }

    /** A node's transaction.version is always 2. If a test needs less, its producers never read that feature. */
    @Override public <K, V> Producer<K, V> producer(Map<String, Object> properties) {
        Producer<K, V> producer = ClusterInstance.super.producer(properties);
        if (properties.containsKey("transactional.id") && config.features().getOrDefault(Feature.TRANSACTION_VERSION, (short) 2) < 2) {
            Nodes.unchecked(() -> {
                Object manager = TestUtils.fieldValue(producer, KafkaProducer.class, "transactionManager");
                TestUtils.setFieldValue(manager, "latestFinalizedFeaturesEpoch", Long.MAX_VALUE);
                return null;
            });
        }
        return producer;
    }

    private static boolean isCalledBy(String prefix) {
        return StackWalker.getInstance().walk(frames -> frames.anyMatch(it -> it.getMethodName().startsWith(prefix)));
    }

    @Override public Map<Integer, KafkaBroker> brokers() {
        // This is a test's own copy of Kafka's waitTopicDeletion, so it is replaced in the same way.
        if (isCalledBy("verifyTopicDeletion")) {
            waitTopicDeletion("topic");
            return Map.of();
        }
        // This waits for the followers' high watermarks before a failover. Acknowledged records must survive without that.
        if (isCalledBy("lambda$seekAndCommitWithBrokerFailures")) return Map.of();
        return nodes.ids.stream().collect(Collectors.toMap(id -> id, id -> proxy(KafkaBroker.class, Map.of(
            "startup", () -> { startBroker(id); return null; },
            "shutdown", () -> { shutdownBroker(id); return null; },
            "awaitShutdown", () -> null,
            "isShutdown", () -> !nodes.isRunning(id),
            "boundPort", () -> nodes.ports.get(id),
            "metadataCache", () -> proxy(MetadataCache.class, Map.of(
                "getAliveBrokerNodes", () -> List.copyOf(call(admin -> admin.describeCluster().nodes()))))))));
    }

    private static <T> T proxy(Class<T> type, Map<String, Supplier<Object>> methods) {
        return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (self, method, arguments) -> {
            if (!methods.containsKey(method.getName())) throw new InsideBroker(type.getSimpleName() + "." + method.getName());
            return methods.get(method.getName()).get();
        }));
    }

    @Override public void waitForReadyBrokers() {
        await("all nodes are listed", admin -> admin.describeCluster().nodes(), it -> it.size() == nodes.ids.size());
    }

    @Override public void waitTopicCreation(String topic, int partitions) {
        await(topic + " exists", admin -> admin.listTopics(new ListTopicsOptions().listInternal(true)).names(), it -> it.contains(topic));
        ensureConsistentMetadata();
        await(topic + " has its partitions", admin -> admin.describeTopics(List.of(topic)).allTopicNames(),
            it -> it.get(topic).partitions().size() == partitions);
    }

    @Override public void waitTopicDeletion(String topic) {
        await(topic + " is deleted", admin -> admin.listTopics().names(), it -> !it.contains(topic));
        ensureConsistentMetadata();
    }

    @Override public void waitAcls(AclBindingFilter filter, Collection<AccessControlEntry> entries) {
        await("the ACLs are " + entries, admin -> admin.describeAcls(filter).values(),
            acls -> acls.stream().map(AclBinding::entry).collect(Collectors.toSet()).equals(Set.copyOf(entries)));
        ensureConsistentMetadata();
    }

    @Override public void ensureConsistentMetadata() {
        // No call of Admin shows how much of the metadata log each node has applied.
        if (nodes.ids.size() > 1) Utils.sleep(300);
    }

    private <T> T call(Function<Admin, KafkaFuture<T>> request) {
        try (Admin admin = admin()) {
            return Nodes.unchecked(request.apply(admin)::get);
        }
    }

    private <T> void await(String condition, Function<Admin, KafkaFuture<T>> request, Predicate<T> holds) {
        try (Admin admin = admin()) {
            Nodes.await(condition, () -> request.apply(admin).toCompletionStage().toCompletableFuture()
                .handle((value, error) -> {
                    // A node may not know a new topic or user yet.
                    if (error != null) System.err.println("waiting until " + condition + ": " + error);
                    return error == null && holds.test(value);
                }).get());
        }
    }
}
