"""Twenty incidents. Each runs as a healthy workload first, and then calls `begin`.

The decorator says which alert is right. `distinguishable` marks the moment from which no workload of `healthy` looks
the same; the alert is due a minute later. An incident lasts until the drill ends, unless it calls `end`.
"""
import json
import os
import shutil
import signal
from contextlib import suppress

from confluent_kafka import AcknowledgeType, TopicPartition

from cluster import DEADLINE_S, WAITING_RECORDS_MAX
from healthy import CHECKPOINT_S, DEPLOYMENT_S, WORKER_DEPLOYMENT_S
from judge import Case, Expected
from workload import Workload, due_in, order

# Incidents with clients run in the cluster `main`, those with disks and most of those with nodes in `side`.
ALL = {}
# Most incidents begin after this time of healthy work.
BEGIN_S = 180
# Advice that helps only a group that is too slow.
MORE_MEMBERS = r"(?i)add \w+ members?|more members"
# It states only that a group makes too little progress.
NO_PROGRESS = ("GroupBehind",)


def incident(subject, right, cluster="main", at=BEGIN_S, **expected):
    """`subject` is a regular expression, in which NAME stands for the incident's name. It begins `at` this time."""
    def register(function):
        name = function.__name__
        ALL[name] = (function, cluster, at, Expected(subject.replace("NAME", name), right, **expected))
        return function

    return register


class Incident(Workload):
    def __init__(self, cluster, name, at, expected):
        super().__init__(cluster, name)
        self.at = at
        self.case = Case(name, cluster.name, expected)

    def begin(self, distinguishable_in_s=0):
        """Waits for its time. With `None`, the incident calls `distinguishable` later."""
        self.run.wait_until(self.at)
        self.case.began_at = self.run.now()
        self.run.log(f"{self.name} begins")
        if distinguishable_in_s is not None:
            self.distinguishable(distinguishable_in_s)

    def distinguishable(self, in_s=0):
        if self.case.distinguishable_at is None:
            self.case.distinguishable_at = self.run.now() + in_s

    def end(self):
        self.case.ended_at = self.run.now()
        self.run.log(f"{self.name} ends")


@incident("group NAME", ["GroupStuck"], says="member_hangs-2", vague=NO_PROGRESS, never=MORE_MEMBERS)
def member_hangs(it):
    """One of two members blocks in its code. Its client still sends heartbeats."""
    it.create_topic(partitions=4)
    it.feed(per_s=4)
    it.spawn(it.member)
    with it.consumer("member_hangs-2", {"max.poll.interval.ms": 900_000}) as consumer:
        it.read(consumer, until=it.at)
        it.begin(CHECKPOINT_S)
        it.hang()


def read_two_per_second(it, consumer):
    it.read(consumer, process=lambda _: it.run.wait(0.5))


@incident("group NAME", ["GroupBehind"])
def too_slow(it):
    """Reads 2 of 10 records per second, so it takes 75 s until it is as far behind as a sink."""
    it.create_topic()
    it.feed(per_s=10)
    with it.consumer() as consumer:
        it.read(consumer, until=it.at)
        it.begin(CHECKPOINT_S / 0.8)
        read_two_per_second(it, consumer)


@incident("group NAME", ["GroupStuck"], says="restarts.*offset.*bad_record-1`", vague=NO_PROGRESS, never=MORE_MEMBERS)
def bad_record(it):
    """The consumer fails at one record in one of three partitions, and is restarted every 8 s."""
    def poison():
        it.begin(None)
        it.cluster.producer.produce(it.name, b"total=7", partition=1)

    it.create_topic()
    it.feed(per_s=3)
    it.spawn(poison)
    for failures in range(1, 1_000_000):
        with suppress(json.JSONDecodeError):
            it.member(settings={"enable.auto.commit": True}, process=lambda record: json.loads(record.value()))
        # A deployment restarts a member once, and its rollback again.
        if failures == 3:
            it.distinguishable()
        it.run.wait(5)


@incident("group NAME", ["GroupStuck"], says="lost all its members")
def service_stops(it):
    it.create_topic()
    it.feed(per_s=2)
    it.member(until=it.at)
    it.begin(DEPLOYMENT_S)


@incident("group NAME", ["RecordsMissed"], forecasts=("GroupBehind", "RecordsAtRisk"))
def retention_overtakes(it):
    """Retention deletes records that a slow member has not read. Its client then continues at the log start."""
    def check_for_gap(record):
        nonlocal next_offset
        if next_offset is not None and record.offset() > next_offset:
            it.distinguishable()
        next_offset = record.offset() + 1
        it.run.wait(0.5)

    next_offset = None
    it.create_topic(partitions=1, settings={"retention.ms": "60000", "segment.ms": "10000"})
    it.feed(per_s=10)
    without_prefetch = {"queued.min.messages": 1, "max.partition.fetch.bytes": 1, "fetch.queue.backoff.ms": 100}
    with it.consumer(settings=without_prefetch) as consumer:
        it.read(consumer, until=it.at)
        it.begin(None)
        it.read(consumer, process=check_for_gap)


@incident("group NAME", ["QueueKeyFailing"], vague=NO_PROGRESS, never=MORE_MEMBERS)
def key_fails(it):
    """One key of ten fails forever in an ordered queue."""
    def decide(record):
        fails = it.case.began_at is not None and record.key() == b"key-3"
        return AcknowledgeType.RELEASE if fails else AcknowledgeType.ACCEPT

    delays = {"share.retry.delay.ms": 1000, "share.retry.delay.max.ms": 5000}
    it.create_queue(settings={"share.order": "key", "share.delivery.count.limit": 1000, **delays})
    it.spawn(it.queue_member, 1, decide)
    it.spawn(it.begin, CHECKPOINT_S)
    for _ in it.run.every(1):
        for number in range(10):
            it.send(number)


@incident("group NAME", ["GroupStuck"], says="does not fetch", vague=NO_PROGRESS, never=MORE_MEMBERS)
def queue_hangs(it):
    """The only member of a queue no longer polls."""
    it.create_queue()
    it.feed(per_s=2)
    it.spawn(it.begin, CHECKPOINT_S)
    it.queue_member(hangs_at=it.at, settings={"max.poll.interval.ms": 900_000})


@incident("group NAME", ["QueuedRecordsDeleted"], says=r"\b100 records")
def jobs_deleted(it):
    """DeleteRecords removes 100 jobs before they are due."""
    it.create_queue(partitions=1, settings={"share.deliver.at": "true"})
    for number in range(100):
        it.send(number, headers=due_in(3600))
    it.spawn(it.queue_member)
    it.begin()
    for deleted in it.cluster.admin.delete_records([TopicPartition(it.name, 0, 100)]).values():
        deleted.result(DEADLINE_S)


@incident("group NAME", ["SetAsideRecordsDropped"])
def rejects_dropped(it):
    """More records are rejected than a partition remembers, and there is no dead letter topic."""
    def reject(record):
        if record.offset() > 20_000:
            it.distinguishable()
        # Adjacent records would count as one.
        return AcknowledgeType.REJECT if record.offset() % 2 else AcknowledgeType.ACCEPT

    it.create_queue(partitions=1)
    it.spawn(it.queue_member, 1, reject)
    it.begin(None)
    for number in range(21_000):
        it.send(number)


@incident("group NAME", ["QueueFull"], vague=NO_PROGRESS, never=MORE_MEMBERS)
def queue_full(it):
    """So many jobs are due tomorrow that those for today are not delivered."""
    it.create_queue(partitions=1, settings={"share.deliver.at": "true"})
    it.feed()
    it.spawn(it.queue_member)
    it.begin()
    for number in range(2 * WAITING_RECORDS_MAX):
        it.send(number, headers=due_in(86_400 + number))


@incident("client NAME", ["RecordsRefused"], says=r"max\.message\.bytes")
def too_large(it):
    it.create_topic(partitions=1, settings={"max.message.bytes": "10000"})
    producer = it.producer()
    it.send(0, producer=producer)
    it.begin()
    for number in it.run.every(5):
        it.send(number, lambda _: {"picture": "x" * 20_000}, producer)
        producer.poll(0)


@incident("(topic|group) NAME|pipeline NAME_sql", ["TransactionOpen"], says="producer `transaction_hangs`",
          vague=(*NO_PROGRESS, "PipelineWaits"), never=MORE_MEMBERS)
def transaction_hangs(it):
    """A producer blocks in a transaction with a long timeout. A group and a pipeline wait for it."""
    it.create_topic()
    it.create_pipeline("SELECT id, total FROM transaction_hangs")
    it.feed(per_s=3)
    it.spawn(it.member)
    producer = it.transactional_producer(timeout_s=900)
    while it.run.now() < it.at:
        it.transact(producer, 2)
    it.begin(CHECKPOINT_S)
    producer.begin_transaction()
    it.send(0, producer=producer)
    it.hang()


@incident("pipeline NAME_sql", ["WorkerUnavailable"], says="503", vague=("PipelineWaits",))
def worker_down(it):
    it.create_topic()
    worker = it.create_worker_pipeline()
    it.feed(per_s=3)
    it.begin(WORKER_DEPLOYMENT_S)
    worker.is_available = False


@incident("pipeline NAME_sql", ["PipelineStopped"], says=r"there is no topic input_deleted\b",
          vague=("PipelineWaits",))
def input_deleted(it):
    it.create_topic()
    it.create_pipeline("SELECT id, total FROM input_deleted")
    it.send(0)
    it.begin()
    it.cluster.admin.delete_topics([it.name])[it.name].result(DEADLINE_S)


@incident("pipeline NAME_sql", ["PipelineFieldChanged"], says="`total` of")
def field_renamed(it):
    """A producer renames a field that a pipeline reads."""
    def value(number):
        return order(number) if it.case.began_at is None else {"id": number, "amount": 7}

    it.create_topic(partitions=1)
    it.create_pipeline("SELECT id, total FROM field_renamed")
    it.feed(per_s=10, value=value)
    it.begin()


@incident("node [123]", ["NodeDown"], at=370)
def controller_killed(it):
    """The node that sends the alerts fails, while those of the other incidents are open."""
    it.run.wait_until(it.at)
    node = it.cluster.controller()
    it.case.expected = it.case.expected._replace(says=rf"Node {node}\b")
    it.begin()
    it.cluster.signal(node, signal.SIGKILL)


def fill(path, free_bytes):
    """Grows a file until so much of its disk is free."""
    with open(path, "ab") as file:
        missing = shutil.disk_usage(path.parent).free - free_bytes
        if missing > 0:
            # A node may write at the same time.
            with suppress(OSError):
                os.posix_fallocate(file.fileno(), file.tell(), missing)


@incident("node 1", ["DiskFilling"], "side", at=20, says="(?i)other files", never="growth of topics")
def disk_fills(it):
    """Another program takes all but 4 % of a disk. The healthy one takes little, and gives it back."""
    it.begin()
    disk = it.cluster.disk(1)
    fill(disk / "other", shutil.disk_usage(disk).total * 4 // 100)


@incident("node 3", ["NodeDown"], "side", at=40)
def node_freezes(it):
    it.begin()
    it.cluster.signal(3, signal.SIGSTOP)
    it.run.wait(70)
    it.cluster.signal(3, signal.SIGCONT)
    it.end()


@incident("node 2", ["DiskFull"], "side", at=190)
def disk_full(it):
    it.create_topic()
    it.begin()
    path = it.cluster.disk(2) / "other"
    while it.run.now() < it.at + 70:
        fill(path, 0)
        it.send(0, lambda _: {"text": "x" * 4000})
        it.run.wait(1)
    path.unlink()
    it.end()


@incident("cluster|node [23]", ["NodesMissing"], "side", at=330, vague=("PartitionsLeaderless",))
def majority_lost(it):
    """The node that is left has no leader, and must send the alert itself."""
    it.begin()
    for node in (2, 3):
        it.cluster.signal(node, signal.SIGKILL)
    it.run.wait(70)
    it.cluster.start([2, 3])
    it.end()
