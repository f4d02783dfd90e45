"""librdkafka tells the invalid records of a rejected batch from the others (KIP-467). Takes the bootstrap address."""

import sys
import time

from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import AdminClient, NewTopic

client = {"bootstrap.servers": sys.argv[1]}
admin = AdminClient(client)
config = {"cleanup.policy": "compact", "message.timestamp.before.max.ms": "3600000"}
admin.create_topics([NewTopic("strict", 1, config=config)])["strict"].result(30)
now = int(time.time() * 1000)
for fault in ({"key": None}, {"timestamp": now + 10**10}, {"timestamp": now - 10**10}):
    producer = Producer({**client, "linger.ms": 60000, "batch.num.messages": 100, "compression.type": "lz4"})
    producer.list_topics("strict", 30)
    errors = {}
    for n in range(100):
        record = {"key": b"k", "timestamp": now, **(fault if n % 10 == 3 else {})}
        producer.produce("strict", b"v", partition=0, on_delivery=lambda e, _, n=n: errors.update({n: e}), **record)
    assert producer.flush(30) == 0
    named = [n for n, error in sorted(errors.items()) if error.code() != KafkaError._INVALID_DIFFERENT_RECORD]
    assert named == list(range(3, 100, 10)), (fault, errors)
print("ok")
