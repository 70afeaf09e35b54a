import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.EncoderFactory;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.springframework.cloud.stream.schema.registry.client.ConfluentSchemaRegistryClient;
import org.springframework.http.client.support.BasicAuthenticationInterceptor;
import org.springframework.web.client.RestTemplate;

/**
 * Spring's client of the registry with Apache Avro; see tests/suite/clients/schemas.rs.
 *
 * <p>Schemas write|read BOOTSTRAP REGISTRY DIRECTORY
 */
public final class Schemas {
    public static void main(String[] arguments) throws Exception {
        String[] login = System.getenv("CLIENT_LOGIN").split(" ");
        trust(Path.of(login[3]));
        var http = new RestTemplate();
        http.getInterceptors().add(new BasicAuthenticationInterceptor(login[1], login[2]));
        var registry = new ConfluentSchemaRegistryClient(http);
        registry.setEndpoint(arguments[2]);
        if (arguments[0].equals("write")) {
            write(Login.settings(arguments[1]), registry, Path.of(arguments[3]));
        } else {
            read(Login.settings(arguments[1]), registry);
        }
    }

    private static void trust(Path authority) throws Exception {
        var store = KeyStore.getInstance("JKS");
        store.load(null, null);
        try (var file = Files.newInputStream(authority)) {
            store.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(file));
        }
        var managers = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        managers.init(store);
        var context = SSLContext.getInstance("TLS");
        context.init(null, managers.getTrustManagers(), null);
        SSLContext.setDefault(context);
    }

    private static void write(Map<String, Object> settings, ConfluentSchemaRegistryClient registry, Path directory)
            throws Exception {
        var schema = new Schema.Parser().parse(directory.resolve("order.avsc").toFile());
        var json = (ObjectNode) new ObjectMapper().readTree(directory.resolve("order.json").toFile());
        json.put("id", "java").set("note", json.objectNode().set("string", json.get("note")));
        var order = new GenericDatumReader<>(schema).read(null, DecoderFactory.get().jsonDecoder(schema, json.toString()));
        int id = registry.register("avro-value", "avro", schema.toString()).getId();
        var value = new ByteArrayOutputStream();
        value.write(ByteBuffer.allocate(5).put((byte) 0).putInt(id).array());
        new GenericDatumWriter<>(schema).write(order, EncoderFactory.get().directBinaryEncoder(value, null));
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            producer.send(new ProducerRecord<>("avro", value.toByteArray())).get();
        }
    }

    private static void read(Map<String, Object> settings, ConfluentSchemaRegistryClient registry) throws Exception {
        var out = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        var partition = new TopicPartition("avro", 0);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            while (consumer.position(partition) < end) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    // This client knows no GUIDs.
                    if (record.headers().lastHeader("__value_schema_id") == null) {
                        byte[] value = record.value();
                        var schema = new Schema.Parser().parse(registry.fetch(ByteBuffer.wrap(value).getInt(1)));
                        var decoder = DecoderFactory.get().binaryDecoder(value, 5, value.length - 5, null);
                        out.println("avro " + new GenericDatumReader<>(schema).read(null, decoder));
                    }
                }
            }
        }
    }
}
