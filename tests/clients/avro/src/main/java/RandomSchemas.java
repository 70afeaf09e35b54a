import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import com.fasterxml.jackson.databind.util.RawValue;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Random;
import java.util.Set;

/** Random schemas as people write them, with keys in any order, and random changes to them. */
final class RandomSchemas {
    private static final JsonNodeFactory JSON = JsonNodeFactory.instance;
    private static final String[] PRIMITIVES = {
        "null", "boolean", "int", "long", "float", "double", "bytes", "string"
    };
    private static final String[] LOGICAL_TYPES = {
        "int date", "int time-millis", "long time-micros", "long timestamp-millis", "long timestamp-micros",
        "long timestamp-nanos", "long local-timestamp-millis", "long local-timestamp-micros",
        "long local-timestamp-nanos", "string uuid", "bytes decimal", "bytes decimal", "long date", "int other"
    };
    private static final String[] NUMBERS = {"0", "-0", "7", "1.50", "1e3", "2.5E-4", "12345678.9", "-0.0", "0.001"};
    private static final String[] PROPERTIES = {
        "\"String\"", "null", "true", "[1, 2.0, {}]", "{\"z\": 1, \"a\": [], \"z\": 2}", "1e7",
        "1234567890123456789", "\"\\u001f\\u007f\\/\\n\\u00e9\\ud83d\\ude00\""
    };

    private final Random random;
    /** The full names of the types that are complete, and of the records that are not yet. */
    private final List<String> defined = new ArrayList<>();
    private final List<String> open = new ArrayList<>();
    private int names;
    private boolean mayBeInvalid;

    RandomSchemas(Random random) {
        this.random = random;
    }

    JsonNode schema(boolean mayBeInvalid) {
        this.mayBeInvalid = mayBeInvalid;
        return random.nextInt(5) == 0 ? type("", 1, true) : named("record", "", 0);
    }

    private String pick(String... choices) {
        return choices[random.nextInt(choices.length)];
    }

    private JsonNode type(String namespace, int depth, boolean mayBeUnion) {
        switch (random.nextInt(depth > 3 ? 7 : 14)) {
            case 0, 1:
                return JSON.textNode(pick(PRIMITIVES));
            case 2:
                return finish(JSON.objectNode().put("type", pick(PRIMITIVES)));
            case 3: {
                String[] logical = pick(LOGICAL_TYPES).split(" ");
                return finish(logical(JSON.objectNode().put("type", logical[0]), logical[1]));
            }
            case 4:
                return named("enum", namespace, depth);
            case 5:
                return named("fixed", namespace, depth);
            case 6:
                return defined.isEmpty() ? JSON.textNode("long") : reference(defined, namespace);
            case 7:
                return finish(JSON.objectNode().put("type", "array").set("items", type(namespace, depth + 1, true)));
            case 8:
                return finish(JSON.objectNode().put("type", "map").set("values", type(namespace, depth + 1, true)));
            case 9, 10:
                return named("record", namespace, depth);
            default:
                return mayBeUnion ? union(namespace, depth) : JSON.textNode("null");
        }
    }

    private JsonNode reference(List<String> types, String namespace) {
        String name = types.get(random.nextInt(types.size()));
        String simple = name.substring(name.lastIndexOf('.') + 1);
        return JSON.textNode(name.equals(namespace + "." + simple) && random.nextBoolean() ? simple : name);
    }

    private JsonNode union(String namespace, int depth) {
        ArrayNode union = JSON.arrayNode();
        if (!open.isEmpty() && random.nextInt(6) == 0) {
            return union.add("null").add(reference(open, namespace));
        }
        Set<String> kinds = new HashSet<>();
        for (int count = 1 + random.nextInt(4); count > 0; count--) {
            int known = defined.size();
            JsonNode branch = type(namespace, depth + 1, false);
            String kind = branch.isTextual() ? branch.asText() : branch.path(branch.has("name") ? "name" : "type").asText();
            if (kinds.add(kind.substring(kind.lastIndexOf('.') + 1))) {
                union.add(branch);
            } else {
                defined.subList(known, defined.size()).clear();
            }
        }
        return union;
    }

    private ObjectNode logical(ObjectNode type, String name) {
        if (name.equals("decimal")) {
            type.put("precision", 1 + random.nextInt(random.nextBoolean() ? 12 : 120));
            if (random.nextInt(4) > 0) {
                type.put("scale", random.nextInt(8));
            }
        }
        return type.put("logicalType", name);
    }

    private JsonNode named(String kind, String outer, int depth) {
        String namespace = pick(outer, outer, "shop", "shop.orders", "");
        String name = "T" + names++;
        String full = namespace.isEmpty() ? name : namespace + "." + name;
        ObjectNode type = JSON.objectNode().put("type", kind).put("name", name);
        if (!namespace.isEmpty() && random.nextInt(3) == 0) {
            type.put("name", full).put("namespace", "ignored");
        } else if (!namespace.equals(outer) || random.nextBoolean()) {
            type.put("namespace", namespace);
        }
        if (random.nextInt(5) == 0) {
            type.putArray("aliases").add("z" + name).add(pick("shop.", "old.", ".", "") + "a" + name);
        }
        switch (kind) {
            case "enum" -> {
                type.putArray("symbols").add("B").add("A").add(pick("C", "D"));
                if (random.nextInt(3) == 0) {
                    type.put("default", "A");
                }
            }
            case "fixed" -> {
                type.put("size", random.nextBoolean() ? 16 : random.nextInt(40));
                logical(type, pick("decimal", "uuid", "other"));
            }
            default -> {
                // Java cannot refer to an incomplete record without a namespace from inside one.
                if (!namespace.isEmpty()) {
                    open.add(full);
                }
                ArrayNode fields = type.putArray("fields");
                for (int count = random.nextInt(depth == 0 ? 8 : 4); count > 0; count--) {
                    fields.add(field(type(namespace, depth + 1, true)));
                }
                open.remove(full);
            }
        }
        defined.add(full);
        return finish(type);
    }

    private JsonNode field(JsonNode type) {
        ObjectNode field = JSON.objectNode().put("name", "f" + names++).set("type", type);
        String value = defaultFor(type.isArray() ? type.get(random.nextInt(type.size())) : type);
        if (value != null && random.nextBoolean()) {
            field.putRawValue("default", new RawValue(mayBeInvalid && random.nextInt(60) == 0 ? "true" : value));
        }
        if (random.nextInt(8) == 0) {
            field.put("order", pick("ascending", "DESCENDING", "ignore"));
        }
        if (random.nextInt(8) == 0) {
            field.putArray("aliases").add("z" + names).add("a" + names).add("z" + names);
        }
        return finish(field);
    }

    private String defaultFor(JsonNode type) {
        return switch (type.isTextual() ? type.asText() : type.path("type").asText()) {
            case "null" -> "null";
            case "boolean" -> "false";
            case "int", "long" -> pick("0", "-12", "2147483647");
            case "float", "double" -> pick(NUMBERS);
            case "bytes", "string" -> pick("\"\"", "\"\\u00ff\\u0001\"");
            case "enum" -> "\"A\"";
            case "array" -> "[ ]";
            case "map" -> "{ }";
            default -> null;
        };
    }

    /** Adds documentation and properties, and shuffles the keys. */
    private JsonNode finish(ObjectNode object) {
        if (random.nextInt(6) == 0) {
            object.put("doc", pick("", "In \"cents\".\n", "Příliš\t\u000b"));
        }
        while (random.nextInt(6) == 0) {
            object.putRawValue(pick("connect.name", "x", "Z"), new RawValue(pick(pick(PROPERTIES), pick(NUMBERS))));
        }
        if (random.nextInt(20) == 0) {
            object.put("avro.java.string", "String");
        }
        List<String> keys = new ArrayList<>();
        object.fieldNames().forEachRemaining(keys::add);
        Collections.shuffle(keys, random);
        ObjectNode shuffled = JSON.objectNode();
        keys.forEach(key -> shuffled.set(key, object.get(key)));
        return shuffled;
    }

    /** A copy with up to three changes. It can be invalid. */
    JsonNode evolve(JsonNode schema) {
        JsonNode copy = schema.deepCopy();
        for (int count = 1 + random.nextInt(3); count > 0; count--) {
            List<ObjectNode> objects = new ArrayList<>();
            collect(copy, objects);
            if (!objects.isEmpty()) {
                change(objects.get(random.nextInt(objects.size())));
            }
        }
        return copy;
    }

    /** Finds the fields, and the types with a name. */
    private static void collect(JsonNode json, List<ObjectNode> objects) {
        if (json.has("name")) {
            objects.add((ObjectNode) json);
        }
        json.forEach(member -> collect(member, objects));
    }

    private void change(ObjectNode object) {
        String name = object.get("name").asText();
        boolean add = random.nextBoolean();
        if (random.nextInt(5) == 0) {
            object.put("name", name + "x");
            if (add) {
                object.putArray("aliases").add(name);
            }
        } else if (object.has("size")) {
            object.put("size", 16);
        } else if (object.get("symbols") instanceof ArrayNode symbols) {
            resize(symbols, add, JSON.textNode("S" + names++));
        } else if (object.get("fields") instanceof ArrayNode fields) {
            resize(fields, add, field(JSON.textNode(pick(PRIMITIVES))));
        } else if (object.get("type") instanceof ArrayNode branches) {
            resize(branches, add, JSON.textNode(pick(PRIMITIVES)));
        } else if (add) {
            object.set("type", JSON.arrayNode().add(object.get("type")).add(pick(PRIMITIVES)));
        } else {
            object.put("type", pick(PRIMITIVES)).remove("default");
        }
    }

    private void resize(ArrayNode array, boolean add, JsonNode member) {
        if (add || array.size() < 2) {
            array.insert(random.nextInt(array.size() + 1), member);
        } else {
            array.remove(random.nextInt(array.size()));
        }
    }
}
