"""librdkafka logs in with tokens, and reads back each record that it writes.

    tokens.py BOOTSTRAP TOPIC RECORDS TOKEN_URL CLIENT_ID CLIENT_SECRET
"""
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition

bootstrap, topic, records, url, client_id, secret = sys.argv[1:]
settings = {
    "bootstrap.servers": bootstrap,
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "OAUTHBEARER",
    "sasl.oauthbearer.method": "oidc",
    "sasl.oauthbearer.token.endpoint.url": url,
    "sasl.oauthbearer.client.id": client_id,
    "sasl.oauthbearer.client.secret": secret,
    "sasl.oauthbearer.extensions": "traceId=7",
}
producer = Producer({**settings, "enable.idempotence": True})
consumer = Consumer({**settings, "group.id": "unused", "enable.auto.commit": False})
consumer.assign([TopicPartition(topic, 0, 0)])
for number in range(int(records)):
    producer.produce(topic, str(number), partition=0)
    assert producer.flush(60) == 0
    record = consumer.poll(60)
    assert record and not record.error() and record.value() == str(number).encode(), record and record.error()
    time.sleep(0.1)
consumer.close()
