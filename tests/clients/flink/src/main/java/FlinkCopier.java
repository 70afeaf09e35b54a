import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.Map;
import java.util.Optional;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * A Flink job that copies records exactly once: BOOTSTRAP SOURCE TARGET INSTANCE. The environment variable
 * COPIER_STATE names the directory of its checkpoints. A new process continues from the newest one, and commits
 * the transactions that it contains.
 */
public final class FlinkCopier {
    public static void main(String[] arguments) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "error");
        Path checkpoints = Path.of(System.getenv("COPIER_STATE"));
        var settings = Configuration.fromMap(Map.of(
            "execution.checkpointing.interval", "300 ms",
            "execution.checkpointing.storage", "filesystem",
            "execution.checkpointing.dir", checkpoints.toUri().toString(),
            "execution.checkpointing.num-retained", "3",
            "restart-strategy.type", "fixed-delay",
            "restart-strategy.fixed-delay.attempts", "1000",
            "restart-strategy.fixed-delay.delay", "500 ms",
            "parallelism.default", "2"));
        newest(checkpoints).ifPresent(it -> settings.setString("execution.state-recovery.path", it.toUri().toString()));
        KafkaSource<String> source = KafkaSource.<String>builder()
            .setBootstrapServers(arguments[0])
            .setTopics(arguments[1])
            .setGroupId("copiers")
            .setStartingOffsets(OffsetsInitializer.earliest())
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .setProperty("isolation.level", "read_committed")
            .build();
        KafkaSink<String> sink = KafkaSink.<String>builder()
            .setBootstrapServers(arguments[0])
            .setRecordSerializer(KafkaRecordSerializationSchema.builder()
                .setTopic(arguments[2])
                .setValueSerializationSchema(new SimpleStringSchema())
                .build())
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("copier")
            // A checkpointed transaction must survive until the job is back.
            .setProperty("transaction.timeout.ms", "60000")
            .build();
        var environment = StreamExecutionEnvironment.getExecutionEnvironment(settings);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "source").sinkTo(sink);
        environment.execute("copier");
    }

    /** A checkpoint is complete when it has metadata. */
    private static Optional<Path> newest(Path checkpoints) throws IOException {
        try (var files = Files.walk(checkpoints)) {
            return files.filter(it -> it.endsWith("_metadata"))
                .max(Comparator.comparing(it -> it.toFile().lastModified()))
                .map(Path::getParent);
        }
    }
}
