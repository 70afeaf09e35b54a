"""Random histories of requests. A request is a line, such as `GET /subjects`, and a body or None.

A history has its own subjects, and does not depend on any response. `$ID1` in a path stands for the first id that
its responses have named. The histories avoid the differences that docs/reference/schema-registry.md lists.
"""

from random import Random

from schemas import FORMATS, Avro

LEVELS = ["NONE", "BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE"]
STEPS = 14


class History:
    def __init__(self, seed):
        self.random = random = Random(seed)
        self.seed, name = seed, f"h{seed}"
        self.format = FORMATS[seed % len(FORMATS)](random, name)
        self.prefix = random.choice(["", f":.{name}:"]) + name
        self.subjects = [f"{self.prefix}-a", f"{self.prefix}-b"]
        self.shared = f"{name}-shared" if random.random() < 0.4 else None
        # Metadata and requested versions are not combined: see the differences.
        self.extra = random.choice([None, None, "metadata", "version"])
        self.schemas = [self.format.fields()]
        self.requests = []

    def send(self, line, body=None):
        self.requests.append((line, body))

    def flags(self, *names):
        chosen = [f"{name}=true" for name in names if self.random.random() < 0.3]
        return "?" + "&".join(chosen) if chosen else ""

    def version(self):
        return self.random.choice(["latest", "latest", 1, 1, 2, 3])

    def body(self, may_change=True):
        """An earlier schema, or a change of one."""
        random = self.random
        fields, is_new = random.choice(self.schemas[-3:]), False
        if may_change and random.random() < 0.7:
            fields = self.format.changed(fields)
            is_new = not any(len(it) == len(fields) and all(field in it for field in fields) for it in self.schemas)
            self.schemas.append(fields)
        body = {"schemaType": self.format.type}
        if not self.shared:
            body["schema"] = self.format.text(fields)
        elif isinstance(self.format, Avro) and random.random() < 0.4:
            body["schema"] = self.format.text(fields, "inline")
        else:
            body["schema"] = self.format.text(fields, "reference")
            version = random.choice([1, 1, -1])
            body["references"] = [{"name": self.format.reference_name(), "subject": self.shared, "version": version}]
        # Only a new schema is sent without metadata: see the differences.
        if self.extra == "metadata" and (not is_new or random.random() < 0.5):
            body["metadata"] = {"properties": {"team": random.choice("xy")}}
        return body

    def register(self, subject):
        body = self.body()
        if self.extra == "version" and self.random.random() < 0.5:
            body["version"] = self.random.choice([-1, -1, 1, 2, 3])
        self.send(f"POST /subjects/{subject}/versions{self.flags('normalize')}", body)

    def look_up(self, subject):
        body = self.body(may_change=False) if self.random.random() < 0.95 else {}
        self.send(f"POST /subjects/{subject}{self.flags('normalize', 'deleted')}", body)

    def check(self, subject):
        version = self.random.choice(["", f"/{self.version()}"])
        self.send(f"POST /compatibility/subjects/{subject}/versions{version}?verbose=true", self.body())

    def read(self, subject):
        random, deleted = self.random, self.flags("deleted")
        paths = [
            f"/subjects/{subject}/versions/{self.version()}{deleted}",
            f"/subjects/{subject}/versions/{self.version()}?format=resolved",
            f"/subjects/{subject}/versions{self.flags('deleted', 'deletedOnly')}",
            f"/subjects?subjectPrefix={self.prefix}-{deleted.replace('?', '&')}",
            f"/schemas/ids/$ID{random.randint(1, 3)}?subject={subject}",
            f"/config/{subject}{self.flags('defaultToGlobal')}",
        ]
        self.send(f"GET {random.choice(paths)}")

    def delete(self, subject):
        version = self.random.choice(["", f"/versions/{self.version()}", f"/versions/{self.version()}"])
        self.send(f"DELETE /subjects/{subject}{version}{self.flags('permanent')}")

    def configure(self, subject):
        others = self.random.choice([{}, {}, {"normalize": True}, {"normalize": None}, {"validateNewSchemas": False}])
        self.send(f"PUT /config/{subject}", {"compatibility": self.random.choice(LEVELS), **others})

    def freeze(self, subject):
        if self.extra is None:
            self.send(f"PUT /mode/{subject}", {"mode": "READONLY"})
            self.register(subject)
            self.send(f"PUT /mode/{subject}", {"mode": None})

    def begin_with_import(self, subject):
        # The id is above those that the earlier histories have got.
        place = {"id": 1000 * (self.seed + 1), "version": self.random.randint(1, 2)}
        self.send(f"PUT /mode/{subject}", {"mode": "IMPORT"})
        self.send(f"POST /subjects/{subject}/versions", {**self.body(may_change=False), **place})
        self.send(f"DELETE /mode/{subject}")

    def generate(self):
        random, shared = self.random, f"{self.prefix}-shared"
        if self.shared:
            self.send(f"POST /subjects/{shared}/versions", {"schemaType": self.format.type, "schema": self.format.shared_text()})
        first = self.begin_with_import if random.random() < 0.25 else self.register
        first(self.subjects[0])
        weights = {self.register: 8, self.look_up: 3, self.check: 3, self.read: 3, self.delete: 3, self.configure: 2, self.freeze: 0.5}
        for step in random.choices(list(weights), list(weights.values()), k=STEPS):
            step(self.subjects[random.random() < 0.15])
        self.send(f"GET /subjects/{self.subjects[0]}/versions/latest")
        if self.shared:
            self.send(f"DELETE /subjects/{self.subjects[0]}")
            self.send(f"GET /subjects/{shared}/versions/1/referencedby{self.flags('deleted')}")
            self.delete(shared)
        return self.requests
