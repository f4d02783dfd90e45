"""Clients of librdkafka, on its defaults. Each prints its operation and its number after each success.

Arguments: BOOTSTRAP TOPIC PARTITIONS GROUP,... TRANSACTIONAL_ID,... SteadyClients.java does the same.
"""

import itertools
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

BOOTSTRAP, TOPIC = sys.argv[1:3]
PARTITIONS = int(sys.argv[3])
GROUPS, TRANSACTIONAL_IDS = (names.split(",") for names in sys.argv[4:6])
CONFIG: dict[str, str | int] = {"bootstrap.servers": BOOTSTRAP, "log_level": 0}
# More than fits a packet.
VALUE = bytes(2_000)
PAUSE_SECONDS = 0.2


def write(number: int) -> Iterator[None]:
    producer = Producer({**CONFIG, "enable.idempotence": True})
    errors: list[object] = []
    while True:
        producer.produce(TOPIC, VALUE, partition=number, on_delivery=lambda error, _: errors.append(error))
        producer.flush()
        if error := errors.pop():
            raise KafkaException(error)
        yield


def read(number: int) -> Iterator[None]:
    consumer = Consumer({**CONFIG, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(TOPIC, number, 0)])
    while True:
        if any(not message.error() for message in consumer.consume(1_000, 0.05)):
            yield


def commit(number: int) -> Iterator[None]:
    consumer = Consumer({**CONFIG, "group.id": GROUPS[number], "enable.auto.commit": False})
    for offset in itertools.count():
        consumer.commit(offsets=[TopicPartition(TOPIC, 0, offset)], asynchronous=False)
        yield


def transact(number: int) -> Iterator[None]:
    producer = Producer({**CONFIG, "transactional.id": TRANSACTIONAL_IDS[number]})
    producer.init_transactions()
    producer.list_topics(TOPIC)
    while True:
        producer.begin_transaction()
        for partition in range(PARTITIONS):
            producer.produce(TOPIC, VALUE, partition=partition)
        producer.commit_transaction()
        yield


def run(client: Callable[[int], Iterator[None]], number: int) -> None:
    """After an error the application starts anew."""
    while True:
        try:
            for _ in client(number):
                os.write(sys.stdout.fileno(), f"{client.__name__} {number}\n".encode())
                time.sleep(PAUSE_SECONDS)
        except KafkaException as error:
            print(client.__name__, number, error, file=sys.stderr)
            time.sleep(PAUSE_SECONDS)


if __name__ == "__main__":
    counts = {write: PARTITIONS, read: PARTITIONS, commit: len(GROUPS), transact: len(TRANSACTIONAL_IDS)}
    for kind, count in counts.items():
        for index in range(count):
            threading.Thread(target=run, args=(kind, index)).start()
