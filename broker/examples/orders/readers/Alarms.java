import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

void main(String[] args) {
    Map<String, Object> config = Map.of("bootstrap.servers", args[0], "group.id", "alarms-java", "auto.offset.reset", "earliest");
    try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
        consumer.subscribe(List.of("alarms"));
        while (true) {
            consumer.poll(Duration.ofSeconds(1)).forEach(record -> IO.println(record.value()));
        }
    }
}
