import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.util.HexFormat;
import java.util.List;
import org.apache.kafka.common.protocol.Message;
import org.apache.kafka.common.protocol.MessageUtil;
import org.apache.kafka.common.protocol.types.Schema;

/**
 * Prints each message with its defaults, and with a different value in every field.
 *
 * <p>{@code java -cp kafka-clients-4.4.0.jar:slf4j-api.jar Recorder.java > recorded.txt}
 */
public class Recorder {
    private static int count;

    public static void main(String[] arguments) throws Exception {
        for (String name : List.of("HeartbeatRequest", "HeartbeatResponse", "DescribeRequest", "DescribeResponse")) {
            var type = Class.forName("org.apache.kafka.common.message.StreamsGroup" + name + "Data");
            for (short version = 0; version <= 1; version++) {
                for (Object message : List.of(type.getConstructor().newInstance(), filled(type, version))) {
                    byte[] bytes = MessageUtil.toByteBufferAccessor((Message) message, version).buffer().array();
                    System.out.println(version + " " + HexFormat.of().formatHex(bytes) + " " + message);
                }
            }
        }
    }

    private static Object filled(Type type, short version) throws Exception {
        count++;
        if (type instanceof ParameterizedType list) {
            Type element = list.getActualTypeArguments()[0];
            Object first = filled(element, version);
            return first instanceof Message ? List.of(first) : List.of(first, filled(element, version));
        }
        if (type == boolean.class) return count % 2 == 0;
        if (type == byte.class) return (byte) count;
        if (type == short.class || type == Short.class) return (short) -count;
        // A port is unsigned, so it can exceed a short.
        if (type == int.class || type == Integer.class) return 40_000 + count;
        if (type == long.class) return (1L << 40) + count;
        // The length of a long string takes two bytes.
        if (type == String.class) return "s".repeat(count % 40 == 2 ? 130 : 1) + count;
        var structure = (Class<?>) type;
        Object message = structure.getConstructor().newInstance();
        Schema schema = ((Schema[]) structure.getField("SCHEMAS").get(null))[version];
        for (var field : structure.getDeclaredFields()) {
            String name = field.getName().replaceAll("[A-Z]", "_$0").toLowerCase();
            if (schema.get(name) != null && !name.equals("topology_description")) {
                field.setAccessible(true);
                field.set(message, filled(field.getGenericType(), version));
            }
        }
        return message;
    }
}
