"""The differences that docs/reference/schema-registry.md lists, as far as the histories do not avoid them.

An entry is a line of a recording, and `earlier` has the entries of its history before it. Each function recognizes one
difference as narrowly as it can.
"""

import re

PROBLEM = re.compile(r"([A-Z_]+) under [A-Z_]+, between (the new schema|version \d+) \(reader\)[^:]*: ([^:]*):")
CHANGED_TYPES = ["FIELD_KIND_CHANGED", "FIELD_SCALAR_KIND_CHANGED", "FIELD_NAMED_TYPE_CHANGED"]
OLD_SCHEMA = re.compile(r"\{oldSchemaVersion: (\d+)\}[,;] \{oldSchema: '(.*?)'\}[,;] \{validateFields", re.S)
LEVEL = re.compile(r"compatibility: '(\w+)'")


def kind(entry, response, earlier):
    """The name of the difference between an entry and a received response, or None if it is not deliberate."""
    if not isinstance(entry["response"], dict) or not isinstance(response, dict):
        return None
    kinds = [type_at_oneof, old_schema_under_full, id_of_another_subject]
    return next((it.__name__ for it in kinds if it(entry, response, earlier)), None)


def subject_of(entry):
    """The subject in the path of a request, or None."""
    return (found := re.search(r"/subjects/([^/?]+)", entry["request"])) and found[1]


def registered(earlier, subject=None):
    """The recorded responses to the successful registrations, in one subject or in all."""
    entries = [it for it in earlier if it["status"] == 200 and re.match(r"POST /subjects/[^/]+/versions", it["request"])]
    return [it["response"] for it in entries if subject in (None, subject_of(it))]


def rejection(response):
    """The text that describes an incompatibility, or an empty one."""
    return response["message"] if response.get("error_code") == 40901 else ", ".join(response.get("messages", []))


def is_same_verdict(entry, response):
    """Whether both responses have the same verdict under the same level."""

    def verdict(it):
        return it.get("error_code"), it.get("is_compatible"), LEVEL.findall(rejection(it))

    return verdict(entry["response"]) == verdict(response)


def problems(entry, response, earlier):
    """For each received problem, whether the new schema is the reader, and whether a type has changed at a oneof.

    The list is empty if a problem is not understood, or if the recording does not know the old version.
    """

    def is_in_oneof(path, schema):
        return re.search(rf"oneof \w+ \{{[^}}]* {path.removeprefix('M.')} =", schema) is not None

    def has_moved(path):
        return is_in_oneof(path, old[2]) != is_in_oneof(path, entry["body"]["schema"])

    old = OLD_SCHEMA.search(rejection(response))
    found = PROBLEM.findall(rejection(response))
    versions = [(it["version"], it["schema"]) for it in registered(earlier, subject_of(entry))]
    if not old or (int(old[1]), old[2]) not in versions or len(found) != rejection(response).count(" (reader) and "):
        return []
    return [(reader == "the new schema", name in CHANGED_TYPES and has_moved(path)) for name, reader, path in found]


def type_at_oneof(entry, response, earlier):
    """All problems are changed types of fields that enter or leave a oneof, in a version that the recording accepts."""
    found, recorded = problems(entry, response, earlier), rejection(entry["response"])
    if not found or not all(is_at_oneof for _, is_at_oneof in found):
        return False
    # A schema that the subject has already is not checked.
    place = entry["response"].get("id"), entry["response"].get("version")
    if any((it["id"], it["version"]) == place for it in registered(earlier, subject_of(entry))):
        return False
    # Versions are compared from the latest one, and a requested number is checked after them.
    if old := OLD_SCHEMA.search(recorded):
        return is_same_verdict(entry, response) and int(old[1]) < int(OLD_SCHEMA.search(rejection(response))[1])
    is_wrong_number = entry["response"].get("error_code") == 42201 and entry["body"].get("version", 0) > 0
    return not recorded and (entry["status"] == 200 or is_wrong_number)


def old_schema_under_full(entry, response, earlier):
    """Both reject the schema because an old one cannot read it, and the recording does not name that one."""
    found, recorded = problems(entry, response, earlier), rejection(entry["response"])
    if not found or not is_same_verdict(entry, response) or "compatibility: 'FULL" not in recorded or "{oldSchema" in recorded:
        return False
    return all(is_at_oneof or not is_backward for is_backward, is_at_oneof in found)


def id_of_another_subject(entry, response, earlier):
    """An id is read with a subject in a named context, and only another subject of that context has it."""
    asked = re.fullmatch(r"GET /schemas/ids/\$ID(\d+)\?subject=((:\.[^:]+:).+)", entry["request"])
    found = response.get("subject", "")
    if not asked or entry["response"].get("error_code") != 40403 or found == asked[2] or not found.startswith(asked[3]):
        return False
    ids = dict(enumerate(dict.fromkeys(it["id"] for it in registered(earlier)), 1))
    received = ids.get(int(asked[1])), response["guid"], response["schema"]
    return any((it["id"], it["guid"], it["schema"]) == received for it in registered(earlier, found))
