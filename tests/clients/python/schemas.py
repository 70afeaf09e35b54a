"""Confluent's serializers for Avro, JSON Schema and Protobuf; see tests/suite/clients/schemas.rs.

schemas.py write|read BOOTSTRAP REGISTRY DIRECTORY
"""

import json
import os
import sys
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.schema_registry import (
    SchemaRegistryClient,
    header_schema_id_serializer,
    prefix_schema_id_serializer,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from google.protobuf import timestamp_pb2  # noqa: F401 (adds its file to the pool)

import login

scene, bootstrap, url, directory = sys.argv[1:]
_, user, password, authority = os.environ["CLIENT_LOGIN"].split()
SETTINGS = {"bootstrap.servers": bootstrap, **login.LIBRDKAFKA}
REGISTRY = SchemaRegistryClient(
    {"url": url, "basic.auth.user.info": f"{user}:{password}", "ssl.ca.location": authority}
)


def text(name):
    return (Path(directory) / name).read_text(encoding="utf-8")


def order_class():
    """The class that protoc would generate."""
    pool = descriptor_pool.Default()
    for file in json_format.Parse(text("descriptors.json"), descriptor_pb2.FileDescriptorSet()).file:
        pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))


Order = order_class()


def write():
    producer, errors = Producer(SETTINGS), []
    for name, form in [("python", prefix_schema_id_serializer), ("python-header", header_schema_id_serializer)]:
        conf, order = {"schema.id.serializer": form}, {**json.loads(text("order.json")), "id": name}
        for topic, serializer, value in [
            ("avro", AvroSerializer(REGISTRY, text("order.avsc"), conf=conf), order),
            ("json", JSONSerializer(text("order.schema.json"), REGISTRY, conf=conf), order),
            ("protobuf", ProtobufSerializer(Order, REGISTRY, conf), json_format.ParseDict(order, Order())),
        ]:
            context = SerializationContext(topic, MessageField.VALUE, [])
            value = serializer(value, context)
            producer.produce(topic, value, headers=context.headers, on_delivery=lambda e, _: errors.append(e))
    producer.flush()
    assert errors == [None] * 6, errors


def read():
    protobuf = ProtobufDeserializer(Order, schema_registry_client=REGISTRY)
    deserializers = {
        "avro": AvroDeserializer(REGISTRY),
        "json": JSONDeserializer(None, schema_registry_client=REGISTRY),
        "protobuf": lambda value, context: json_format.MessageToDict(protobuf(value, context)),
    }
    consumer = Consumer({**SETTINGS, "group.id": "python", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(topic, 0, 0) for topic in deserializers])
    unread = set(deserializers)
    while unread:
        record = consumer.poll()
        if record.error():
            assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
            unread.discard(record.topic())
            continue
        context = SerializationContext(record.topic(), MessageField.VALUE, record.headers())
        print(record.topic(), json.dumps(deserializers[record.topic()](record.value(), context)))
    consumer.close()


{"write": write, "read": read}[scene]()
