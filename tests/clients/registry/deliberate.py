"""The differences that docs/reference/schema-registry.md lists, as far as the histories do not avoid them.

An entry is a line of a recording. Each function recognizes one difference as narrowly as it can.
"""

import re

PROBLEM = re.compile(r"([A-Z_]+) under [A-Z_]+, between (the new schema|version \d+) \(reader\)[^:]*: ([^:]*):")
CHANGED_TYPES = ["FIELD_KIND_CHANGED", "FIELD_SCALAR_KIND_CHANGED", "FIELD_NAMED_TYPE_CHANGED"]
OLD_SCHEMA = re.compile(r"\{oldSchemaVersion: (\d+)\}[,;] \{oldSchema: '(.*?)'\}[,;] \{validateFields", re.S)
FULL_LEVEL = re.compile(r"compatibility: '(FULL\w*)'")


def kind(entry, response):
    """The name of the difference between an entry and a received response, or None if it is not deliberate."""
    if not isinstance(entry["response"], dict) or not isinstance(response, dict):
        return None
    kinds = [type_at_oneof, old_schema_under_full, id_of_another_subject]
    return next((it.__name__ for it in kinds if it(entry, response)), None)


def rejection(response):
    """The text that describes an incompatibility, or an empty one."""
    return response["message"] if response.get("error_code") == 40901 else ", ".join(response.get("messages", []))


def problems(entry, response):
    """For each received problem, whether the new schema is the reader, and whether a type has changed at a oneof."""

    def is_in_oneof(path, schema):
        return re.search(rf"oneof \w+ \{{[^}}]* {path.removeprefix('M.')} =", schema) is not None

    def has_moved(path):
        return is_in_oneof(path, old[2]) != is_in_oneof(path, entry["body"]["schema"])

    old = OLD_SCHEMA.search(rejection(response))
    found = PROBLEM.findall(rejection(response)) if old else []
    return [(reader == "the new schema", name in CHANGED_TYPES and has_moved(path)) for name, reader, path in found]


def type_at_oneof(entry, response):
    """All problems are changed types of fields that enter or leave a oneof, in a version that the recording accepts."""
    found, recorded = problems(entry, response), rejection(entry["response"])
    if not found or not all(is_at_oneof for _, is_at_oneof in found):
        return False
    # Versions are compared from the latest one, and a requested number is checked after them.
    if old := OLD_SCHEMA.search(recorded):
        return int(old[1]) < int(OLD_SCHEMA.search(rejection(response))[1])
    is_wrong_number = entry["response"].get("error_code") == 42201 and entry["body"].get("version", 0) > 0
    return not recorded and (entry["status"] == 200 or is_wrong_number)


def old_schema_under_full(entry, response):
    """Both reject the schema because an old one cannot read it, and the recording does not name that one."""
    found, recorded = problems(entry, response), rejection(entry["response"])
    level = FULL_LEVEL.findall(recorded)
    if not found or not level or level != FULL_LEVEL.findall(rejection(response)) or "{oldSchema" in recorded:
        return False
    return all(is_at_oneof or not is_backward for is_backward, is_at_oneof in found)


def id_of_another_subject(entry, response):
    """An id is read with a subject in a named context, and only another subject of that context has it."""
    asked = re.fullmatch(r"GET /schemas/ids/[^?]+\?subject=((:\.[^:]+:).+)", entry["request"])
    found = response.get("subject", "")
    return asked and entry["response"].get("error_code") == 40403 and found != asked[1] and found.startswith(asked[2])
