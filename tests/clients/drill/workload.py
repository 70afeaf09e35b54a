"""The clients from which healthy workloads and incidents are made."""
import itertools
import json
import math
import time
from contextlib import closing, suppress

from confluent_kafka import AcknowledgeType, Consumer, KafkaException, Producer, ShareConsumer
from confluent_kafka.admin import NewTopic

import servers
from cluster import DEADLINE_S

KEYS = 30
POLL_S = 1.0
# The default of all clients.
COMMIT_INTERVAL_S = 5


def order(number):
    return {"id": number, "total": 7}


def due_in(seconds):
    return {"deliver-at": str(int((time.time() + seconds) * 1000))}


class Workload:
    """An application. Its topic, its group and its pipeline have its name."""

    def __init__(self, cluster, name):
        self.cluster, self.run, self.name = cluster, cluster.run, name
        # What it has done. A workload that has done nothing proves nothing.
        self.work = 0

    def spawn(self, function, *arguments):
        self.run.spawn(self.name, function, *arguments)

    def create_topic(self, partitions=3, settings=None, name=None):
        topic = NewTopic(name or self.name, partitions, 3, config=settings or {})
        self.cluster.admin.create_topics([topic])[topic.topic].result(DEADLINE_S)

    def send(self, number, value=order, producer=None, **options):
        record = {"key": f"key-{number % KEYS}", "value": json.dumps(value(number)), **options}
        (self.cluster.producer if producer is None else producer).produce(self.name, **record)

    def feed(self, per_s=1, value=order, delay_s=None):
        """Writes records in the background."""
        def write():
            for second in self.run.every(1):
                headers = delay_s and due_in(delay_s)
                for number in range(second * per_s, (second + 1) * per_s):
                    self.send(number, value, headers=headers)
                self.cluster.producer.poll(0)

        self.spawn(write)

    def producer(self, settings=None):
        return Producer(self.cluster.settings(self.name, settings))

    def transactional_producer(self, timeout_s=120):
        producer = self.producer({"transactional.id": self.name, "transaction.timeout.ms": timeout_s * 1000})
        producer.init_transactions(DEADLINE_S)
        return producer

    def transact(self, producer, seconds, is_aborted=False):
        """A transaction with a record for each of its seconds."""
        producer.begin_transaction()
        try:
            for number in range(seconds):
                self.send(number, producer=producer)
                producer.flush(DEADLINE_S)
                self.run.wait(1)
            (producer.abort_transaction if is_aborted else producer.commit_transaction)(DEADLINE_S)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            producer.abort_transaction(DEADLINE_S)

    def consumer(self, client_id=None, settings=None):
        """A member of the group, for `with`. It commits only what `read` has processed."""
        defaults = {"group.id": self.name, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        defaults |= {"enable.auto.offset.store": False, "fetch.wait.max.ms": 1000}
        consumer = Consumer(self.cluster.settings(client_id or f"{self.name}-1", defaults | (settings or {})))
        consumer.subscribe([self.name])
        return closing(consumer)

    def read(self, consumer, until=math.inf, process=None, commit_interval_s=COMMIT_INTERVAL_S):
        """Processes records until this time. It commits at the interval, and before it returns."""
        commit_at = self.run.now() + commit_interval_s
        while self.run.now() < until:
            self.run.wait(0)
            record = consumer.poll(POLL_S)
            if record is not None and not record.error():
                if process:
                    process(record)
                self.work += 1
                # The partition may have been revoked meanwhile.
                with suppress(KafkaException):
                    consumer.store_offsets(record)
            if self.run.now() >= commit_at:
                commit(consumer)
                commit_at += commit_interval_s
        commit(consumer)

    def member(self, until=math.inf, client_id=None, settings=None, **options):
        """Joins the group, reads until this time, and leaves."""
        with self.consumer(client_id, settings) as consumer:
            self.read(consumer, until, **options)

    def create_queue(self, partitions=3, settings=None):
        self.create_topic(partitions)
        settings = {"share.auto.offset.reset": "earliest", **(settings or {})}
        changes = itertools.chain.from_iterable(("--set", f"{key}={value}") for key, value in settings.items())
        self.cluster.vltava("config", "alter", "group", self.name, *changes)

    def queue_member(self, number=1, decide=lambda _: AcknowledgeType.ACCEPT, hangs_at=math.inf, settings=None):
        settings = {"group.id": self.name, "share.acknowledgement.mode": "explicit", **(settings or {})}
        with ShareConsumer(self.cluster.settings(f"{self.name}-{number}", settings)) as consumer:
            consumer.subscribe([self.name])
            while self.run.now() < hangs_at:
                self.run.wait(0)
                # Like an application, it continues when a node is unavailable.
                with suppress(KafkaException):
                    for record in consumer.poll(POLL_S):
                        if not record.error():
                            consumer.acknowledge(record, decide(record))
                            self.work += 1
                    consumer.commit_sync(10.0)
            self.hang()

    def hang(self):
        self.run.ended.wait()
        self.run.wait(0)

    def create_pipeline(self, query):
        """The pipeline has a group of its own, so its name differs from the workload's."""
        self.create_topic(name=f"{self.name}_out")
        self.cluster.vltava("sql", "-c", f'CREATE PIPELINE "{self.name}_sql" AS INSERT INTO "{self.name}_out" {query}')

    def create_worker_pipeline(self):
        worker = servers.worker()
        self.cluster.vltava("worker", "create", self.name, "--url", worker.url)
        self.create_pipeline(f'SELECT * FROM WORKER("{self.name}", "{self.name}", id)')
        return worker


def commit(consumer):
    # There may be nothing to commit, or a rebalance. The next commit includes these records.
    with suppress(KafkaException):
        consumer.commit(asynchronous=False)
