"""Debian's kafka-python, pinned to each `api_version` in turn. It prints JSON lines.

pinned.py produce|consume|traffic JSON, with the keys `config`, `topic`, `versions` and, to consume, `last_offsets`.
"""

import itertools
import json
import sys
import threading
import time

from kafka import KafkaConsumer, KafkaProducer, TopicPartition

PARTITIONS = 3
RECORDS = 30
TIMEOUT_SECONDS = 120
# Each codec, with the first version in which kafka-python uses it.
CODECS = {None: (0,), "gzip": (0,), "snappy": (0,), "lz4": (0, 8, 2), "zstd": (2, 1, 0)}

task = json.loads(sys.argv[2])
topic = task["topic"]
partitions = [TopicPartition(topic, partition) for partition in range(PARTITIONS)]


def say(*fields: object) -> None:
    sys.stdout.write(json.dumps(fields) + "\n")
    sys.stdout.flush()


def produce(version: tuple[int, ...]) -> None:
    """Prints each record with the place that its acknowledgement names."""
    for codec in (codec for codec, first in CODECS.items() if version >= first):
        producer = KafkaProducer(api_version=version, compression_type=codec, acks="all", linger_ms=50, **task["config"])
        records = [(f"{version} {codec} {number % 12}", f"{number} " * 100) for number in range(RECORDS)]
        sent = [producer.send(topic, value.encode(), key.encode()) for key, value in records]
        for (key, value), future in zip(records, sent, strict=True):
            place = future.get(TIMEOUT_SECONDS)
            say(place.partition, place.offset, key, value)
        producer.close()


def consumer_of(version: tuple[int, ...], **config: object) -> KafkaConsumer:
    consumer = KafkaConsumer(
        api_version=version, enable_auto_commit=False, auto_offset_reset="earliest", **config, **task["config"]
    )
    consumer.assign(partitions)
    return consumer


def consume(version: tuple[int, ...]) -> None:
    """Prints all records in one line, and commits. Small fetches end within batches, and at markers."""
    group = f"{topic} {version}"
    consumer = consumer_of(version, group_id=group, consumer_timeout_ms=TIMEOUT_SECONDS * 1000, max_partition_fetch_bytes=8000)
    awaited = set(enumerate(task["last_offsets"]))
    records = []
    for record in consumer:
        records.append((record.partition, record.offset, record.key.decode(), record.value and record.value.decode()))
        awaited.discard((record.partition, record.offset))
        if not awaited:
            break

    consumer.commit()
    consumer.close()
    say(*sorted(records))


def traffic(version: tuple[int, ...]) -> None:
    """Writes and reads until the process is killed."""

    def write() -> None:
        producer = KafkaProducer(api_version=version, compression_type="gzip", acks="all", retries=10_000, **task["config"])
        for number in itertools.count():
            value = f"{version} {number}"
            producer.send(topic, value.encode(), b"key", partition=number % PARTITIONS).get()
            say("acknowledged", version, value)
            time.sleep(0.2)

    def read() -> None:
        for record in consumer_of(version):
            say("read", version, record.value.decode())

    for work in write, read:
        threading.Thread(target=work).start()


for pinned in task["versions"]:
    {"produce": produce, "consume": consume, "traffic": traffic}[sys.argv[1]](tuple(pinned))
