import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.function.Function;
import org.apache.avro.NameValidator;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.BinaryDecoder;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.Encoder;
import org.apache.avro.io.EncoderFactory;

/**
 * Compares another implementation of Avro with the Java library.
 *
 * <p>{@code ask FIRST COUNT} prints a random case for each of these seeds, as a line of JSON. {@code verify
 * FIRST COUNT} reads an answer to each, fails at the first wrong one, and prints what it has compared.
 */
public final class AvroReference {
    private static final ObjectMapper MAPPER =
            new ObjectMapper().enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS);
    private static final EncoderFactory ENCODERS = new EncoderFactory().configureBlockSize(64);
    private static final GenericData DATA = new GenericData().setFastReaderEnabled(false);
    private static final Map<String, Integer> COUNTS = new TreeMap<>();

    private final List<String> imports = new ArrayList<>();
    /** A schema and its next version, and what Java makes of them: null if one is invalid. */
    private final String[] texts;
    private final Schema[] schemas;
    private final List<Schema> imported = new ArrayList<>();
    private final List<Object> values = new ArrayList<>();

    private AvroReference(long seed) {
        Random random = new Random(new Random(seed).nextLong());
        RandomSchemas generator = new RandomSchemas(random);
        while (random.nextInt(4) == 0) {
            imports.add(generator.schema(false).toString());
        }
        JsonNode first = generator.schema(true);
        texts = new String[] {first.toPrettyString(), generator.evolve(first).toString()};
        schemas = new Schema[] {parse(texts[0]), parse(texts[1])};
        while (schemas[0] != null && values.size() < 4) {
            values.add(Values.random(schemas[0], random, 0));
        }
    }

    public static void main(String[] arguments) throws IOException {
        PrintStream out = new PrintStream(System.out, false, StandardCharsets.UTF_8);
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        long first = Long.parseLong(arguments[1]);
        for (long seed = first; seed < first + Long.parseLong(arguments[2]); seed++) {
            AvroReference example = new AvroReference(seed);
            if (arguments[0].equals("ask")) {
                out.println(example.question());
                continue;
            }
            String answer = in.readLine();
            try {
                example.verify(MAPPER.readTree(answer));
            } catch (IOException | RuntimeException error) {
                throw new AssertionError("seed " + seed + "\n" + example.question() + "\n" + answer, error);
            }
        }
        if (arguments[0].equals("verify")) {
            out.println(MAPPER.writeValueAsString(COUNTS));
        }
        out.flush();
    }

    /** As Confluent's registry parses a new schema. */
    private Schema parse(String text) {
        Schema.Parser parser = new Schema.Parser(NameValidator.STRICT_VALIDATOR);
        imported.clear();
        imports.forEach(reference -> imported.add(parser.parse(reference)));
        try {
            return parser.parse(text);
        } catch (RuntimeException invalid) {
            return null;
        }
    }

    private JsonNode question() throws IOException {
        ObjectNode question = MAPPER.createObjectNode();
        question.set("imports", MAPPER.valueToTree(imports));
        question.set("schemas", MAPPER.valueToTree(texts));
        ArrayNode list = question.putArray("values");
        for (Object value : values) {
            // Every second value has blocks that declare their size.
            byte[] binary = list.size() % 2 == 0 ? binary(value) : write(value, out -> ENCODERS.blockingBinaryEncoder(out, null));
            ByteArrayOutputStream tagged = new ByteArrayOutputStream();
            Encoder encoder = ENCODERS.jsonEncoder(schemas[0], tagged);
            write(value, out -> encoder);
            // Java writes nothing for a record without any value in it.
            String text = tagged.size() > 0 ? tagged.toString(StandardCharsets.UTF_8) : value.toString();
            list.addObject().put("binary", binary).put("tagged", text);
        }
        return question;
    }

    private byte[] binary(Object value) throws IOException {
        return write(value, out -> ENCODERS.binaryEncoder(out, null));
    }

    private byte[] write(Object value, Function<ByteArrayOutputStream, Encoder> encoding) throws IOException {
        ByteArrayOutputStream out = new ByteArrayOutputStream();
        Encoder encoder = encoding.apply(out);
        new GenericDatumWriter<>(schemas[0], DATA).write(value, encoder);
        encoder.flush();
        return out.toByteArray();
    }

    private Object read(byte[] binary) throws IOException {
        BinaryDecoder decoder = DecoderFactory.get().binaryDecoder(binary, null);
        Object value = new GenericDatumReader<>(schemas[0], schemas[0], DATA).read(null, decoder);
        expect("payloads read to their end", decoder.isEnd(), value);
        return value;
    }

    @SuppressWarnings("deprecation")
    private void verify(JsonNode answer) throws IOException {
        for (int version = 0; version < 2; version++) {
            Schema schema = schemas[version];
            JsonNode ours = answer.get("schemas").get(version);
            expect(schema == null ? "invalid schemas" : "valid schemas", ours.has("error") == (schema == null), schema);
            if (schema != null) {
                String text = schema.toString(imported, false);
                expect("texts", text.equals(ours.get("text").asText()), text);
                Schema normalized = parse(ours.get("normalized").asText());
                expect("normalized texts", reads(normalized, schema) && reads(schema, normalized), text);
                text = normalized.toString(imported, false);
                expect("normalized texts", text.equals(ours.get("normalized").asText()), text);
            }
        }
        for (int reader = 0; reader < 2 && schemas[0] != null && schemas[1] != null; reader++) {
            boolean reads = reads(schemas[reader], schemas[1 - reader]);
            expect(reads ? "compatible" : "incompatible", answer.get("reads").get(reader).asBoolean() == reads, reads);
        }
        for (int index = 0; index < values.size(); index++) {
            JsonNode ours = answer.get("values").get(index);
            JsonNode plain = Values.plain(schemas[0], values.get(index));
            expect("decoded", Values.equal(plain, MAPPER.readTree(ours.get("json").asText())), plain);
            byte[] binary = binary(values.get(index));
            expect("encoded with tags", Arrays.equals(binary, ours.get("from_tagged").binaryValue()), plain);
            // A value that fits two named types needs its tag.
            if (!ours.get("from_plain").isNull()) {
                JsonNode back = Values.plain(schemas[0], read(ours.get("from_plain").binaryValue()));
                expect("encoded without tags", Values.equal(plain, back), back);
            }
            if (answer.has("copies")) {
                expect("copied", Arrays.equals(binary, answer.get("copies").get(index).binaryValue()), plain);
            }
            for (JsonNode accepted : ours.get("accepted_mutations")) {
                read(accepted.binaryValue());
                COUNTS.merge("accepted mutations", 1, Integer::sum);
            }
        }
    }

    private static boolean reads(Schema reader, Schema writer) {
        return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType()
                == SchemaCompatibility.SchemaCompatibilityType.COMPATIBLE;
    }

    private static void expect(String kind, boolean holds, Object java) {
        if (!holds) {
            throw new IllegalStateException(kind + ": Java has " + java);
        }
        COUNTS.merge(kind, 1, Integer::sum);
    }
}
