import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Logs in with tokens, and reads back each record that it writes.
 *
 * <pre>Tokens BOOTSTRAP TOPIC RECORDS TOKEN_URL CLIENT_ID CLIENT_SECRET</pre>
 */
public final class Tokens {
    private static final String PACKAGE = "org.apache.kafka.common.security.oauthbearer.";

    public static void main(String[] arguments) throws Exception {
        System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", arguments[3]);
        Map<String, Object> settings = Login.settings(arguments[0]);
        settings.put("security.protocol", "SASL_PLAINTEXT");
        settings.put("sasl.mechanism", "OAUTHBEARER");
        settings.put("sasl.jaas.config", PACKAGE + "OAuthBearerLoginModule required extension_traceId=\"7\";");
        settings.put("sasl.login.callback.handler.class", PACKAGE + "OAuthBearerLoginCallbackHandler");
        settings.put("sasl.oauthbearer.token.endpoint.url", arguments[3]);
        settings.put("sasl.oauthbearer.client.credentials.client.id", arguments[4]);
        settings.put("sasl.oauthbearer.client.credentials.client.secret", arguments[5]);
        settings.put("sasl.login.refresh.min.period.seconds", "0");
        settings.put("sasl.login.refresh.buffer.seconds", "0");
        TopicPartition partition = new TopicPartition(arguments[1], 0);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
            var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            for (int number = 0; number < Integer.parseInt(arguments[2]); number++) {
                String written = Integer.toString(number);
                producer.send(new ProducerRecord<>(partition.topic(), written)).get();
                String read = consumer.poll(Duration.ofMinutes(1)).iterator().next().value();
                if (!read.equals(written)) {
                    throw new AssertionError("read " + read + " instead of " + written);
                }
                Thread.sleep(100);
            }
        }
    }
}
