import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyQueryMetadata;
import org.apache.kafka.streams.StoreQueryParameters;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.HostInfo;
import org.apache.kafka.streams.state.QueryableStoreTypes;

/** The instances of an application that counts words. Each has its own state directory and endpoint. */
final class StreamsApplication {
    private static final String STORE = "counts";

    private final Map<String, KafkaStreams> instances = new TreeMap<>();
    private final String bootstrap;
    private final String id;
    private final String input;
    private final Path state;

    StreamsApplication(String bootstrap, String id, String input, Path state) {
        this.bootstrap = bootstrap;
        this.id = id;
        this.input = input;
        this.state = state;
    }

    /** Starts an instance whose host is {@code name}. */
    void start(String name, Map<String, Object> more) {
        Properties settings = new Properties();
        settings.putAll(Map.of(
            "bootstrap.servers", bootstrap,
            "application.id", id,
            "application.server", name + ":80",
            "client.id", name,
            "state.dir", state.resolve(name).toString(),
            "commit.interval.ms", 200,
            "enable.metrics.push", false,
            "default.key.serde", Serdes.StringSerde.class,
            "default.value.serde", Serdes.StringSerde.class));
        settings.putAll(more);
        var builder = new StreamsBuilder();
        builder.<String, String>stream(input).groupBy((key, word) -> word).count(Materialized.as(STORE));
        var streams = new KafkaStreams(builder.build(), settings);
        instances.put(name, streams);
        streams.start();
    }

    void stop(String name, CloseOptions.GroupMembershipOperation operation) {
        instances.remove(name).close(CloseOptions.groupMembershipOperation(operation));
    }

    /** The count of a word at its active host, and those at its standby hosts. All instances must name the same hosts. */
    String query(String word) {
        List<KeyQueryMetadata> routes = instances.values().stream()
            .map(streams -> streams.queryMetadataForKey(STORE, word, new StringSerializer())).distinct().toList();
        KeyQueryMetadata route = routes.get(0);
        if (routes.size() > 1 || route == null || !instances.containsKey(route.activeHost().host())) {
            return "no common route: " + routes;
        }
        return count(route.activeHost(), route.partition(), word, false) + " "
            + route.standbyHosts().stream().map(host -> count(host, route.partition(), word, true)).toList();
    }

    private Long count(HostInfo host, int partition, String word, boolean isStandby) {
        var store = StoreQueryParameters
            .fromNameAndType(STORE, QueryableStoreTypes.<String, Long>keyValueStore()).withPartition(partition);
        return instances.get(host.host()).store(isStandby ? store.enableStaleStores() : store).get(word);
    }
}
