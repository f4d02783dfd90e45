"""confluent-kafka (librdkafka) with zstd and every `acks`. The librdkafka that the Rust tests link has no zstd."""

import sys

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

TIMEOUT = 30
RECORDS = 200
HEADERS = [("origin", b"e2e")]
# Half of the records exceed this limit, so they arrive only if they are compressed.
CONFIGS = {"max.message.bytes": "20000", "retention.ms": "-1"}
bootstrap = sys.argv[1]

admin = AdminClient({"bootstrap.servers": bootstrap})
for acks in ("0", "1", "all"):
    topic = f"zstd-{acks}"
    admin.create_topics([NewTopic(topic, num_partitions=1, replication_factor=1, config=CONFIGS)])[topic].result(TIMEOUT)

    payloads = [f"{acks} {number} {'x' * 200 * number}".encode() for number in range(RECORDS)]
    producer = Producer({"bootstrap.servers": bootstrap, "compression.type": "zstd", "acks": acks})
    for number, payload in enumerate(payloads):
        producer.produce(topic, value=payload, key=b"k", timestamp=1_000 + number, headers=HEADERS)
    assert producer.flush(TIMEOUT) == 0

    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "by-hand", "enable.auto.commit": False, "check.crcs": True})
    consumer.assign([TopicPartition(topic, 0, 0)])
    for number, payload in enumerate(payloads):
        record = consumer.poll(TIMEOUT)
        assert record is not None and record.error() is None, (topic, number, record and record.error())
        found = (record.offset(), record.key(), record.value(), record.timestamp()[1], record.headers())
        assert found == (number, b"k", payload, 1_000 + number, HEADERS), (topic, number)
    consumer.close()

print("ok")
