"""A producer and a consumer group that run during all changes, and the comparison of what they have seen."""
import threading
import time

from confluent_kafka import Consumer, Producer

from support import failures, spawn, until

TOPIC, PARTITIONS = "numbers", 6
RECORDS_PER_S = 30
# librdkafka would wait up to 10 s between attempts, which only makes the test longer.
COMMON = {"log_level": 0, "reconnect.backoff.max.ms": 1000, "socket.connection.setup.timeout.ms": 5000}


class Reader:
    """Collects the values of the topic by partition and offset."""

    def __init__(self, settings, group):
        self.records, self.stopping = {}, threading.Event()
        self.consumer = Consumer(COMMON | settings | {"group.id": group, "auto.offset.reset": "earliest"})
        self.consumer.subscribe([TOPIC])
        self.thread = spawn(self.read)

    def read(self):
        while not self.stopping.is_set():
            for record in self.consumer.consume(1000, 0.2):
                if error := record.error():
                    assert not error.fatal(), error
                    continue
                place, value = (record.partition(), record.offset()), record.value()
                assert self.records.setdefault(place, value) == value, f"the record at {place} has changed"
        self.consumer.close()

    def expect(self, acknowledged):
        """Waits for the last acknowledged offset of each partition. Then no record may be missing or repeated."""
        ends = dict(sorted(acknowledged))

        def has_reached_the_ends():
            read = dict(sorted(self.records.copy()))
            return all(read.get(partition, -1) >= offset for partition, offset in ends.items())

        until(f"the consumer reaches the offsets {ends}", has_reached_the_ends)
        records = self.records.copy()
        lost = [place for place, value in acknowledged.items() if records.get(place) != value]
        assert not lost, f"{len(lost)} acknowledged records are lost, the first at {lost[0]}"
        assert len(set(records.values())) == len(records), "a record is stored twice"

    def close(self):
        self.stopping.set()
        until("the consumer is closed", lambda: not self.thread.is_alive())


class Writer:
    """Sends numbers to all partitions in turn. It retries without a limit, so each must be acknowledged."""

    def __init__(self, settings):
        self.acknowledged, self.sent, self.stopping = {}, 0, threading.Event()
        self.producer = Producer(COMMON | settings | {"enable.idempotence": True, "message.timeout.ms": 0})
        self.thread = spawn(self.write)

    def write(self):
        while not self.stopping.is_set():
            self.producer.produce(TOPIC, str(self.sent), partition=self.sent % PARTITIONS, on_delivery=self.note)
            self.sent += 1
            self.producer.poll(0)
            time.sleep(1 / RECORDS_PER_S)
        while self.producer.flush(1):
            pass
        # Otherwise it keeps asking for the topic, and so creates it in the next cluster at this address.
        self.producer.close()

    def note(self, error, record):
        place = (record.partition(), record.offset())
        if error or place in self.acknowledged:
            failures.append(f"record {record.value()}: {error or f'{place} is acknowledged twice'}")
        else:
            self.acknowledged[place] = record.value()

    def await_progress(self, count=PARTITIONS):
        """Returns the acknowledged records, once they include the next `count` that are sent."""
        expected = {str(number).encode() for number in range(self.sent + count)}
        until("new records are acknowledged", lambda: expected <= set(self.acknowledged.copy().values()))
        return self.acknowledged.copy()

    def close(self):
        """Returns all records."""
        self.stopping.set()
        until("all records are acknowledged", lambda: not self.thread.is_alive())
        return self.acknowledged
