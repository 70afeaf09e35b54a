"""Workloads that need nobody's attention, although each of them resembles an incident.

The constants are the longest interruptions that count as healthy. An incident becomes distinguishable when it has
lasted longer.
"""
import hashlib
import math
import os
import signal
import socket

from confluent_kafka import AcknowledgeType, Consumer, TopicPartition
from confluent_kafka.admin import NewTopic

from cluster import DEADLINE_S, NODES

# A sink commits this rarely, and a transaction lasts this long.
CHECKPOINT_S = 60
# The only member of a group is absent this long during a deployment.
DEPLOYMENT_S = 30
# A worker is unavailable this long during a deployment.
WORKER_DEPLOYMENT_S = 15
NODE_RESTART_S = 20

ALL = {}


def healthy(function):
    ALL[function.__name__] = function
    return function


@healthy
def steady(it):
    """Two members with the protocol of KIP-848, and a topic that is kept forever."""
    it.create_topic(settings={"retention.ms": "-1"})
    it.feed(per_s=3)
    it.spawn(it.member, math.inf, "steady-2", {"group.protocol": "consumer"})
    it.member(settings={"group.protocol": "consumer"})


@healthy
def cron(it):
    it.create_topic()
    it.feed()
    for _ in it.run.every(120):
        it.member(until=it.run.now() + 10)


@healthy
def reminders(it):
    """A queue whose records are due after four minutes."""
    it.create_queue(settings={"share.deliver.at": "true"})
    it.send(0)
    it.feed(delay_s=240)
    it.queue_member()


@healthy
def cache(it):
    """Reads everything at each start, so it never commits."""
    it.create_topic()
    it.feed()
    with it.consumer() as consumer:
        it.read(consumer, commit_interval_s=math.inf)


@healthy
def aborted(it):
    """A reader of a topic that has only aborted transactions."""
    it.create_topic()
    it.spawn(it.member)
    producer = it.transactional_producer()
    for _ in it.run.every(10):
        it.transact(producer, 1, is_aborted=True)
        it.work += 1


@healthy
def console_consumer(it):
    """Somebody reads a topic once, and never returns."""
    it.create_topic()
    it.feed()
    it.member(until=it.run.now() + 20)


@healthy
def sink(it):
    it.create_topic()
    it.feed(per_s=2)
    it.member(commit_interval_s=CHECKPOINT_S)


@healthy
def transactions(it):
    it.create_topic()
    it.spawn(it.member)
    producer = it.transactional_producer()
    for number in it.run.every(2):
        it.transact(producer, 1, is_aborted=number % 10 == 9)


@healthy
def checkpoints(it):
    """A stream processor whose transactions last from one checkpoint to the next. A group and a pipeline wait."""
    it.create_topic()
    it.create_pipeline("SELECT id, total FROM checkpoints")
    it.spawn(it.member)
    producer = it.transactional_producer()
    it.transact(producer, 1)
    while True:
        it.transact(producer, CHECKPOINT_S)


@healthy
def idle(it):
    it.create_topic()
    it.send(0)
    it.member()


@healthy
def pods(it):
    """Three members, which each deployment replaces one after the other."""
    def pod(index):
        start = it.run.now()
        for deployment in range(1, 1_000_000):
            suffix = hashlib.sha256(f"{deployment} {index}".encode()).hexdigest()[:5]
            it.member(start + 150 * deployment + 10 * index, f"pods-7d9f8c6b{deployment % 10}-{suffix}")
            it.run.wait(3)

    it.create_topic()
    it.feed(per_s=3)
    for index in range(3):
        it.spawn(pod, index)


@healthy
def redeployed(it):
    """A service whose only member stops before its successor starts."""
    it.create_topic()
    it.feed()
    while True:
        it.member(until=it.run.now() + 170)
        it.run.wait(DEPLOYMENT_S)


@healthy
def bursts(it):
    """Gets 300 records at once, and needs 40 seconds for them."""
    it.create_topic()
    it.spawn(lambda: it.member(process=lambda _: it.run.wait(40 / 300)))
    for _ in it.run.every(150):
        for number in range(300):
            it.send(number)


@healthy
def retries(it):
    """An ordered queue in which every tenth job fails twice."""
    def decide(record):
        has_failed = record.offset() % 10 == 0 and record.delivery_count() <= 2
        return AcknowledgeType.RELEASE if has_failed else AcknowledgeType.ACCEPT

    it.create_queue(settings={"share.order": "key", "share.retry.delay.ms": 2000})
    it.feed(per_s=2)
    it.spawn(it.queue_member, 2, decide)
    it.queue_member(1, decide)


@healthy
def probes(it):
    """A load balancer and a monitoring system, which connect for each check."""
    for number in it.run.every(2):
        node = NODES[number % len(NODES)]
        with socket.socket() as probe:
            probe.connect_ex(it.cluster.ports[node]["kafka"].getsockname())
        it.work += it.cluster.is_healthy(node)
        if number % 5 == 0:
            it.producer().list_topics("steady", DEADLINE_S)


@healthy
def scoring(it):
    """A pipeline whose worker is deployed now and then."""
    it.create_topic()
    worker = it.create_worker_pipeline()
    it.feed()
    reader = Consumer(it.cluster.settings("scoring", {"group.id": "unused"}))
    for _ in it.run.every(200):
        it.run.wait(15)
        while not it.work:
            it.work = reader.get_watermark_offsets(TopicPartition("scoring_out", 0), DEADLINE_S)[1]
            it.run.wait(1)
        worker.is_available = False
        it.run.wait(WORKER_DEPLOYMENT_S)
        worker.is_available = True


@healthy
def new_topics(it):
    """Creates 40 topics at once, and later deletes them."""
    it.run.wait(15)
    for number in it.run.every(900):
        topics = [NewTopic(f"new_{number}_{index}", 3, 3) for index in range(40)]
        for created in it.cluster.admin.create_topics(topics).values():
            created.result(DEADLINE_S)
        it.work += len(topics)
        it.run.wait(60)
        for deleted in it.cluster.admin.delete_topics([topic.topic for topic in topics]).values():
            deleted.result(DEADLINE_S)


@healthy
def temporary_files(it):
    """Another program writes 120 MB to the disk of a node within a minute, and deletes them."""
    path = it.cluster.disk(1) / "temporary"
    for _ in it.run.every(180):
        with open(path, "wb") as file:
            for megabytes in range(10, 130, 10):
                os.posix_fallocate(file.fileno(), 0, megabytes << 20)
                it.work += 1
                it.run.wait(5)
        path.unlink()


def rolling_restart(it, at):
    it.run.wait_until(at)
    for node in NODES:
        it.cluster.signal(node, signal.SIGTERM)
        it.run.wait(NODE_RESTART_S)
        it.cluster.start([node])
        it.run.wait(10)
    it.work = len(NODES)
