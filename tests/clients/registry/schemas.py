"""Random schemas of the three formats, and random changes of them.

A schema is a list of fields. `text` prints it, optionally with a field of the shared type, which is another
subject. All names contain that of the history, so that no two histories share a schema.
"""

import copy
import json


class Format:
    """The changes that all formats have in common."""

    def __init__(self, random, name):
        self.random, self.name = random, name

    def fields(self):
        return [self.field(number) for number in range(1, self.random.randint(2, 5))]

    def changed(self, fields):
        """Adds, removes, replaces or moves a field."""
        fields, random = copy.deepcopy(fields), self.random
        at, choice = random.randrange(len(fields)), random.random()
        if choice < 0.45:
            fields.append(self.field(max(field["number"] for field in fields) + 1))
        elif choice < 0.6 and len(fields) > 1:
            del fields[at]
        elif choice < 0.9:
            fields[at] = self.field(fields[at]["number"])
        else:
            fields.append(fields.pop(at))
        return fields

    def dump(self, value):
        """JSON with or without white space."""
        return json.dumps(value, indent=self.random.choice([None, None, 1]))


class Avro(Format):
    type = "AVRO"
    PRIMITIVES = {"int": 1, "long": 2, "float": 0.5, "double": 1.5, "string": "s", "bytes": "b", "boolean": True}

    def reference_name(self):
        return f"{self.name}.Shared"

    def shared(self):
        fields = [{"name": "x", "type": "int"}]
        return {"type": "record", "name": "Shared", "namespace": self.name, "fields": fields}

    def shared_text(self):
        return self.dump(self.shared())

    def value(self, name, depth):
        """A type and a valid default."""
        random = self.random
        kind = random.choice(["primitive"] * 4 + ["enum", "fixed", "logical"] + ["array", "map", "record"] * (depth < 2))
        if kind == "primitive":
            return random.choice(list(self.PRIMITIVES.items()))
        if kind == "enum":
            symbols = ["A", "B", "C"][: random.randint(1, 3)]
            return {"type": "enum", "name": name, "symbols": symbols, **random.choice([{}, {"default": "A"}])}, "A"
        if kind == "fixed":
            size = random.randint(1, 2)
            return {"type": "fixed", "name": name, "size": size}, "f" * size
        if kind == "logical":
            base, logical = random.choice([("int", "date"), ("long", "timestamp-millis"), ("long", "time-micros")])
            return {"type": base, "logicalType": logical}, 0
        inner, default = self.value(name + "I", depth + 1)
        if kind == "record":
            return {"type": "record", "name": name, "fields": [{"name": "i", "type": inner}]}, {"i": default}
        return ({"type": "array", "items": inner}, []) if kind == "array" else ({"type": "map", "values": inner}, {})

    def field(self, number):
        random = self.random
        value, default = self.value(f"T{number}", 0)
        if random.random() < 0.3:
            value, default = ["null", value], None
        field = {"name": f"f{number}", "type": value}
        if random.random() < 0.6:
            field["default"] = default
        if random.random() < 0.2:
            field.update(random.choice([{"doc": "é \"d\""}, {"aliases": [f"b{number}", f"a{number}"]}, {"z": 1, "a": "b"}]))
        return {"number": number, "field": field}

    def text(self, fields, shared=None):
        """`shared` is None, "reference" or "inline". The attributes of a field have a random order."""
        fields = [dict(self.random.sample(list(it["field"].items()), len(it["field"]))) for it in fields]
        if shared:
            fields.append({"name": "shared", "type": self.shared() if shared == "inline" else self.reference_name()})
        return self.dump({"type": "record", "name": "R", "namespace": self.name, "fields": fields})


class Protobuf(Format):
    type = "PROTOBUF"
    SCALARS = ["int32", "int64", "uint32", "sint32", "fixed32", "sfixed32", "bool", "string", "bytes", "double"]

    def reference_name(self):
        return "shared.proto"

    def shared_text(self):
        return f'syntax = "proto3"; package {self.name}; message Shared {{ int32 x = 1; }}'

    def field(self, number):
        random = self.random
        kind = random.choice(self.SCALARS + ["Inner", "Color", "google.protobuf.Timestamp"])
        label = random.choice(["", "", "", "optional ", "repeated ", "oneof", "map"])
        if label == "map":
            kind = f"map<string, {kind}>"
        option = random.choice(["", "", "", " [deprecated = true]", f' [json_name = "j{number}"]'])
        line = f"{label if label.endswith(' ') else ''}{kind} f{number} = {number}{option};"
        return {"number": number, "line": line, "in_oneof": label == "oneof"}

    def text(self, fields, shared=None):
        lines = ['syntax = "proto3";', f"package {self.name};"]
        if any("google" in field["line"] for field in fields):
            lines.append('import "google/protobuf/timestamp.proto";')
        if shared:
            lines.append('import "shared.proto";')
        lines += ["message M {", *(field["line"] for field in fields if not field["in_oneof"])]
        if members := [field["line"] for field in fields if field["in_oneof"]]:
            lines += ["oneof choice {", *members, "}"]
        if shared:
            lines.append("Shared shared = 100;")
        lines += ["message Inner { string i = 1; }", "}", "enum Color { RED = 0; GREEN = 1; }"]
        return self.random.choice([" ", "\n"]).join(lines)


class JsonSchema(Format):
    type = "JSON"

    def __init__(self, random, name):
        super().__init__(random, name)
        self.additional = random.choice([{}, {"additionalProperties": False}, {"additionalProperties": False}])

    def reference_name(self):
        return "shared.json"

    def shared_text(self):
        return self.dump({"title": f"{self.name}Shared", "type": "object", "properties": {"x": {"type": "integer"}}})

    def value(self, depth):
        random = self.random
        choices = [
            {"type": random.choice(["string", "integer", "number", "boolean"])},
            {"type": "string", random.choice(["minLength", "maxLength"]): random.randint(1, 3)},
            {"type": random.choice(["integer", "number"]), random.choice(["minimum", "maximum"]): random.randint(1, 3)},
            {"type": "string", "enum": ["a", "b", "c"][: random.randint(1, 3)]},
            {"type": ["null", random.choice(["string", "integer"])]},
        ]
        if depth < 2:
            inner = self.value(depth + 1)
            choices += [{"type": "array", "items": inner}, {"type": "object", "properties": {"i": inner}}]
            choices.append({random.choice(["oneOf", "anyOf"]): [{"type": "null"}, {"type": "array", "items": inner}]})
        return random.choice(choices)

    def field(self, number):
        return {"number": number, "value": self.value(0), "is_required": self.random.random() < 0.25}

    def text(self, fields, shared=None):
        properties = {f"f{field['number']}": field["value"] for field in fields}
        if shared:
            properties["shared"] = {"$ref": self.reference_name()}
        schema = {"title": self.name, "type": "object", "properties": properties, **self.additional}
        if required := [f"f{field['number']}" for field in fields if field["is_required"]]:
            schema["required"] = required
        return self.dump(schema)


FORMATS = [Avro, Protobuf, JsonSchema]
