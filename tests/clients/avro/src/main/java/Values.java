import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.time.LocalDateTime;
import java.time.format.DateTimeFormatter;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.Base64;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import org.apache.avro.Conversions;
import org.apache.avro.LogicalTypes;
import org.apache.avro.Schema;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericFixed;
import org.apache.avro.generic.GenericRecord;

/** Random values of a schema, and the plain JSON that they must have. */
final class Values {
    private static final JsonNodeFactory JSON = JsonNodeFactory.instance;
    private static final Conversions.DecimalConversion DECIMALS = new Conversions.DecimalConversion();
    private static final double[] DOUBLES = {0, 0.1, -1, Double.NaN, Double.NEGATIVE_INFINITY, Double.MIN_VALUE};
    private static final String[] TEXTS = {"", "A", "abcd", "2026-03-01", "a \"b\"\\\n\u0001", "žluťoučký 🐎"};
    private static final long DAY_MILLIS = 86_400_000;

    private Values() {}

    private static String logical(Schema schema) {
        return schema.getLogicalType() == null ? "" : schema.getLogicalType().getName();
    }

    static Object random(Schema schema, Random random, int depth) {
        long bits = random.nextLong() >> random.nextInt(64);
        int members = depth > 4 ? 0 : random.nextInt(4);
        if (schema.getLogicalType() instanceof LogicalTypes.Decimal type) {
            BigInteger digits = new BigInteger(random.nextInt(4 * type.getPrecision()) + 1, random);
            BigDecimal value = new BigDecimal(digits.mod(BigInteger.TEN.pow(type.getPrecision())), type.getScale());
            value = random.nextBoolean() ? value : value.negate();
            boolean isFixed = schema.getType() == Schema.Type.FIXED;
            return isFixed ? DECIMALS.toFixed(value, schema, type) : DECIMALS.toBytes(value, schema, type);
        }
        switch (schema.getType()) {
            case BOOLEAN:
                return random.nextBoolean();
            case INT:
                return (int) switch (logical(schema)) {
                    case "date" -> bits % 700_000;
                    case "time-millis" -> Math.floorMod(bits, DAY_MILLIS);
                    default -> bits;
                };
            case LONG:
                return switch (logical(schema).replace("local-", "")) {
                    case "time-micros" -> Math.floorMod(bits, DAY_MILLIS * 1000);
                    case "timestamp-millis" -> bits % (700_000 * DAY_MILLIS);
                    case "timestamp-micros" -> bits % (700_000 * DAY_MILLIS * 1000);
                    default -> bits;
                };
            case FLOAT:
                return random.nextBoolean() ? (float) DOUBLES[random.nextInt(DOUBLES.length)] : bits / 7f;
            case DOUBLE:
                return random.nextBoolean() ? DOUBLES[random.nextInt(DOUBLES.length)] : bits / 7e-90;
            case STRING:
                return TEXTS[random.nextInt(TEXTS.length)];
            case BYTES:
                return ByteBuffer.wrap(bytes(random.nextInt(9), random));
            case FIXED:
                return new GenericData.Fixed(schema, bytes(schema.getFixedSize(), random));
            case ENUM:
                return new GenericData.EnumSymbol(schema, schema.getEnumSymbols().get(random.nextInt(3)));
            case ARRAY: {
                List<Object> items = new ArrayList<>();
                while (items.size() < members) {
                    items.add(random(schema.getElementType(), random, depth + 1));
                }
                return items;
            }
            case MAP: {
                Map<String, Object> map = new LinkedHashMap<>();
                while (map.size() < members) {
                    map.put(TEXTS[random.nextInt(TEXTS.length)], random(schema.getValueType(), random, depth + 1));
                }
                return map;
            }
            case UNION: {
                // The first branch is never the recursive one.
                int branch = depth > 4 ? 0 : random.nextInt(schema.getTypes().size());
                return random(schema.getTypes().get(branch), random, depth);
            }
            case RECORD: {
                GenericRecord record = new GenericData.Record(schema);
                schema.getFields().forEach(field -> record.put(field.pos(), random(field.schema(), random, depth + 1)));
                return record;
            }
            default:
                return null;
        }
    }

    private static byte[] bytes(int length, Random random) {
        byte[] bytes = new byte[length];
        random.nextBytes(bytes);
        return bytes;
    }

    static JsonNode plain(Schema schema, Object value) {
        String logical = logical(schema);
        switch (schema.getType()) {
            case BOOLEAN:
                return JSON.booleanNode((Boolean) value);
            case INT, LONG: {
                long number = ((Number) value).longValue();
                return logical.isEmpty() ? JSON.numberNode(number) : JSON.textNode(temporal(logical, number));
            }
            case FLOAT:
                return Float.isFinite((Float) value) ? JSON.numberNode((Float) value) : JSON.textNode("" + value);
            case DOUBLE:
                return Double.isFinite((Double) value) ? JSON.numberNode((Double) value) : JSON.textNode("" + value);
            case STRING, ENUM:
                return JSON.textNode(value.toString());
            case BYTES, FIXED: {
                ByteBuffer buffer = value instanceof GenericFixed fixed ? ByteBuffer.wrap(fixed.bytes()) : (ByteBuffer) value;
                if (logical.equals("decimal")) {
                    return JSON.numberNode(DECIMALS.fromBytes(buffer, schema, schema.getLogicalType()));
                } else if (logical.equals("uuid")) {
                    return JSON.textNode(new java.util.UUID(buffer.getLong(0), buffer.getLong(8)).toString());
                }
                return JSON.textNode(Base64.getEncoder().encodeToString(buffer.array()));
            }
            case ARRAY: {
                ArrayNode array = JSON.arrayNode();
                ((List<?>) value).forEach(item -> array.add(plain(schema.getElementType(), item)));
                return array;
            }
            case MAP: {
                ObjectNode map = JSON.objectNode();
                ((Map<?, ?>) value).forEach((key, entry) -> map.set(key.toString(), plain(schema.getValueType(), entry)));
                return map;
            }
            case UNION:
                return plain(schema.getTypes().get(GenericData.get().resolveUnion(schema, value)), value);
            case RECORD: {
                ObjectNode record = JSON.objectNode();
                for (Schema.Field field : schema.getFields()) {
                    record.set(field.name(), plain(field.schema(), ((GenericRecord) value).get(field.pos())));
                }
                return record;
            }
            default:
                return JSON.nullNode();
        }
    }

    private static String temporal(String logical, long count) {
        String[] words = logical.split("-");
        ChronoUnit unit = words.length == 1 ? ChronoUnit.DAYS : ChronoUnit.valueOf(words[words.length - 1].toUpperCase());
        LocalDateTime time = LocalDateTime.of(1970, 1, 1, 0, 0).plus(Duration.of(count, unit));
        return switch (words[0]) {
            case "date" -> DateTimeFormatter.ISO_LOCAL_DATE.format(time);
            case "time" -> DateTimeFormatter.ISO_LOCAL_TIME.format(time);
            case "local" -> DateTimeFormatter.ISO_LOCAL_DATE_TIME.format(time);
            default -> DateTimeFormatter.ISO_LOCAL_DATE_TIME.format(time) + "Z";
        };
    }

    /** Whether two documents are equal. Numbers are compared exactly, or as floats if one is a float. */
    static boolean equal(JsonNode expected, JsonNode actual) {
        return expected.equals((a, b) -> {
            if (!a.isNumber() || !b.isNumber()) {
                return a.equals(b) ? 0 : 1;
            } else if (a.isFloat()) {
                return Float.compare(a.floatValue(), Float.parseFloat(b.asText()));
            }
            return a.isDouble() ? Double.compare(a.doubleValue(), b.doubleValue()) : a.decimalValue().compareTo(b.decimalValue());
        }, actual);
    }
}
