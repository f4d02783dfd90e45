"""kafka-python, pinned to versions before Kafka 0.11, exchanges records with an unpinned one, and commits."""

import sys
from itertools import islice

from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import KafkaAdminClient, NewTopic

# Produce 0, 1, 2 and 2 with Fetch 0, 1, 2 and 3; and the versions that the broker offers.
VERSIONS = [(0, 8, 2), (0, 9), (0, 10, 0), (0, 10, 1), None]
bootstrap = sys.argv[1]
partition = TopicPartition("pinned", 0)

KafkaAdminClient(bootstrap_servers=bootstrap).create_topics([NewTopic(name="pinned", num_partitions=1, replication_factor=1)])
written = []
for version in VERSIONS:
    for codec in None, "gzip":
        producer = KafkaProducer(bootstrap_servers=bootstrap, api_version=version, compression_type=codec, linger_ms=50)
        values = [f"{version} {codec} {number}".encode() for number in range(10)]
        sent = [producer.send("pinned", value) for value in values]
        written += [(future.get(120).offset, value) for future, value in zip(sent, values, strict=True)]
        producer.close()

for version in VERSIONS:
    config = {"bootstrap_servers": bootstrap, "group_id": f"pinned {version}", "enable_auto_commit": False}
    consumer = KafkaConsumer(api_version=version, auto_offset_reset="earliest", consumer_timeout_ms=120_000, **config)
    consumer.assign([partition])
    assert [(record.offset, record.value) for record in islice(consumer, len(written))] == written, version
    consumer.commit()
    consumer.close()

    current = KafkaConsumer(**config)
    assert current.committed(partition) == len(written), version
    current.close()
print("ok")
