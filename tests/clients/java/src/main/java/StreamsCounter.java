import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;

/**
 * Kafka Streams with exactly_once_v2: counts the records of each key, and writes KEY=COUNT for each of them.
 * Arguments: BOOTSTRAP SOURCE TARGET INSTANCE. The environment variable GROUP_PROTOCOL is classic or streams.
 */
public final class StreamsCounter {
    public static void main(String[] arguments) throws Exception {
        Path state = Files.createTempDirectory("streams-counter");
        Properties settings = new Properties();
        settings.putAll(Login.settings(arguments[0]));
        settings.putAll(Map.of(
            "application.id", "counter",
            "processing.guarantee", "exactly_once_v2",
            "commit.interval.ms", 100,
            // Each record has its own result.
            "statestore.cache.max.bytes", 0,
            "state.dir", state.toString(),
            "replication.factor", 3,
            "group.protocol", System.getenv("GROUP_PROTOCOL"),
            "consumer.auto.offset.reset", "earliest",
            "default.key.serde", Serdes.StringSerde.class,
            "default.value.serde", Serdes.StringSerde.class));
        if (settings.get("group.protocol").equals("classic")) {
            settings.put("consumer.session.timeout.ms", 6_000);
        }
        settings.put("producer.transaction.timeout.ms", 10_000);
        // The changelog is compacted while the program runs.
        settings.put("topic.internal.segment.bytes", 20_000);
        settings.put("topic.min.cleanable.dirty.ratio", 0.01);
        var builder = new StreamsBuilder();
        builder.<String, String>stream(arguments[1])
            .groupByKey()
            .count(Materialized.as("counts"))
            .toStream()
            .mapValues((key, count) -> key + "=" + count)
            .to(arguments[2]);
        try (var streams = new KafkaStreams(builder.build(), settings)) {
            streams.setUncaughtExceptionHandler(failure -> {
                System.err.println(failure);
                return org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler
                    .StreamThreadExceptionResponse.REPLACE_THREAD;
            });
            streams.start();
            Thread.sleep(Long.MAX_VALUE);
        }
    }
}
