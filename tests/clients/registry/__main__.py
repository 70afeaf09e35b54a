"""Records the responses of a schema registry to random requests, or compares a registry with a recording.

    python tests/clients/registry record URL FILE [--first SEED] [--histories COUNT]
    python tests/clients/registry compare URL FILE

The registry must be empty, and have its default settings. A recording has one JSON object per line: the history's seed,
the request, its body, and the status and the body of the response as they were received. `compare` prints the first
difference of each history, and then exits with status 1. It only counts the differences that `deliberate.py` knows.
"""

import argparse
import collections
import http.client
import itertools
import json
import re
import sys
import urllib.parse

import deliberate
from histories import History

HEADERS = {"Content-Type": "application/vnd.schemaregistry.v1+json", "Confluent-Accept-Unknown-Properties": "true"}
UNUSED_ID = 2_000_000_000
DETAILS = re.compile(r"\{oldSchemaVersion: \d+\}|\{oldSchema: '.*?'\}(?=[,;] \{validateFields)|compatibility: '\w+'", re.S)


class Ids:
    """The ids of one history in one registry, in the order of their first appearance. Registries count differently."""

    def __init__(self):
        self.seen = []

    def name(self, number):
        if number not in self.seen:
            self.seen.append(number)
        return f"$ID{self.seen.index(number) + 1}"

    def fill(self, line):
        known = dict(enumerate(self.seen, 1))
        return re.sub(r"\$ID(\d+)", lambda match: str(known.get(int(match[1]), UNUSED_ID)), line)


def normalize(line, status, response, ids):
    """The part of a response that must be equal. The wording of messages and the times differ on purpose."""
    path = line.split("?")[0]
    if status != 200:
        return {"error_code": response["error_code"], "details": DETAILS.findall(response["message"])}
    if path.startswith("POST /compatibility"):
        details = DETAILS.findall(", ".join(response["messages"]))
        return {"is_compatible": response["is_compatible"], "details": details}
    if path.endswith("/referencedby"):
        return sorted(ids.name(number) for number in response)
    if not isinstance(response, dict) or "schema" not in response:
        return response
    kept = {name: response.get(name) or None for name in ["schema", "references", "metadata", "guid"]}
    kept["schemaType"] = response.get("schemaType", "AVRO")
    # Any version that has an id may be named with it.
    if not path.startswith("GET /schemas/ids"):
        kept.update(version=response["version"], id=ids.name(response["id"]))
        # Confluent's registry does not name the subject of a registration.
        kept["subject"] = None if path.endswith("/versions") else response["subject"]
    return kept


class Registry:
    def __init__(self, url):
        url = urllib.parse.urlsplit(url)
        connect = http.client.HTTPSConnection if url.scheme == "https" else http.client.HTTPConnection
        self.connection, self.base = connect(url.netloc, timeout=60), url.path.rstrip("/")
        if self.send("GET /subjects?deleted=true", None) != (200, []):
            sys.exit("the registry is not empty")

    def send(self, line, body):
        method, path = line.split(" ")
        self.connection.request(method, self.base + path, None if body is None else json.dumps(body).encode(), HEADERS)
        response = self.connection.getresponse()
        return response.status, json.loads(response.read())


def record(registry, arguments):
    with open(arguments.file, "w", encoding="utf-8") as file:
        for seed in range(arguments.first, arguments.first + arguments.histories):
            ids = Ids()
            for line, body in History(seed).generate():
                status, response = registry.send(ids.fill(line), body)
                # This notes the ids for the following requests.
                normalize(line, status, response, ids)
                entry = {"seed": seed, "request": line, "body": body, "status": status, "response": response}
                print(json.dumps(entry, separators=(",", ":")), file=file)


def compare(registry, arguments):
    with open(arguments.file, encoding="utf-8") as file:
        entries = [json.loads(line) for line in file]
    equal, different, listed = 0, 0, collections.Counter()
    for seed, history in itertools.groupby(entries, lambda entry: entry["seed"]):
        history, recorded_ids, ids = list(history), Ids(), Ids()
        for step, entry in enumerate(history, 1):
            line, body = entry["request"], entry["body"]
            status, response = registry.send(ids.fill(line), body)
            expected = entry["status"], normalize(line, entry["status"], entry["response"], recorded_ids)
            if (status, normalize(line, status, response, ids)) == expected:
                equal += 1
                continue
            if kind := deliberate.kind(entry, response, history[: step - 1]):
                listed[kind] += 1
            else:
                print(f"seed {seed}, request {step}: {line} {json.dumps(body)}")
                print(f"  recorded {entry['status']} {json.dumps(entry['response'])}")
                print(f"  received {status} {json.dumps(response)}")
                different += 1
            # The registries may now have different states.
            if not kind or line.startswith("POST /subjects") and entry["status"] == 200:
                break
    print(f"equal responses: {equal} of {len(entries)}; deliberate differences: {dict(listed)}; other differences: {different}")
    sys.exit(1 if different or not equal else 0)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", choices=["record", "compare"])
    parser.add_argument("url")
    parser.add_argument("file")
    parser.add_argument("--first", type=int, default=0, help="the seed of the first history to record")
    parser.add_argument("--histories", type=int, default=18, help="the number of histories to record")
    arguments = parser.parse_args()
    (record if arguments.command == "record" else compare)(Registry(arguments.url), arguments)


main()
