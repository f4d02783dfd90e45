"""The commands of `loggos` and the clients of librdkafka with which the judge uses its cluster."""

import subprocess
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass

from cluster import LoopbackCluster
from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

DEADLINE_SECONDS = 120


class Fault(Exception):
    """The cluster has broken a promise."""


def eventually(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not holds():
        if time.monotonic() > deadline:
            raise Fault(f"not in {DEADLINE_SECONDS} s: {what}")
        time.sleep(0.5)


@dataclass
class Outcome:
    """How a command has ended."""

    succeeded: bool
    text: str
    seconds: float


def run(cluster: LoopbackCluster, *words: str) -> Outcome:
    """Runs a command of `loggos`, and notes it in the file `commands.log`."""
    folder = cluster.servers[0].machine.directory
    bootstrap = ",".join(server.kafka_address for server in cluster.servers if server.process.should_run)
    began = time.monotonic()
    done = subprocess.run(
        [cluster.servers[0].binary, *words, "--bootstrap", bootstrap],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={"HOME": str(folder)},
        cwd=folder,
        timeout=2 * DEADLINE_SECONDS,
    )

    outcome = Outcome(done.returncode == 0, done.stdout, time.monotonic() - began)
    with (folder / "commands.log").open("a") as log:
        log.write(f"{time.strftime('%T')} $ {' '.join(words)} -> {done.returncode}, {outcome.seconds:.1f} s\n{done.stdout}")
    return outcome


def back_up(cluster: LoopbackCluster) -> None:
    eventually("a snapshot is exact", lambda: run(cluster, "tier", "snapshot").succeeded)


def write(cluster: LoopbackCluster, topic: str, partitions: int, values: list[bytes], age_ms: int) -> None:
    """Spreads the values over the partitions, each with a key of its own."""
    errors: list[KafkaError | None] = []
    producer = Producer(
        {**cluster.client_config, "enable.idempotence": True, "on_delivery": lambda error, _: errors.append(error)}
    )
    producer.list_topics(topic, DEADLINE_SECONDS)

    timestamp = int(time.time() * 1000) - age_ms
    for number, value in enumerate(values):
        producer.produce(topic, value, value, partition=number % partitions, timestamp=timestamp)

    producer.flush(DEADLINE_SECONDS)
    if errors != [None] * len(values):
        raise Fault(f"{topic} has acknowledged {errors.count(None)} of {len(values)} records")


def read(cluster: LoopbackCluster, topic: str, partitions: int) -> set[bytes]:
    settings = {"group.id": "judge", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({**cluster.client_config, **settings, "auto.offset.reset": "earliest"})
    consumer.assign([TopicPartition(topic, number, -2) for number in range(partitions)])
    values: set[bytes] = set()
    ended: set[int] = set()

    def take(message: Message) -> None:
        if not message.error():
            values.add(message.value())
        elif message.error().code() == KafkaError._PARTITION_EOF:
            ended.add(message.partition())

    def has_ended() -> bool:
        for message in consumer.consume(100_000, 0.3):
            take(message)
        return len(ended) == partitions

    try:
        eventually(f"{topic} is read to its end", has_ended)
    except KafkaException as error:
        raise Fault(f"{topic} can't be read: {error}") from error
    finally:
        consumer.close()
    return values


def commit(cluster: LoopbackCluster, group: str, topic: str, offsets: dict[int, int]) -> None:
    """Commits an offset for each partition, from outside the group."""
    places = [TopicPartition(topic, partition, offset) for partition, offset in offsets.items()]

    def is_committed() -> bool:
        with suppress(KafkaException), closing(Consumer({**cluster.client_config, "group.id": group})) as consumer:
            consumer.commit(offsets=places, asynchronous=False)
        return committed(cluster, group, topic, len(offsets)) == offsets

    eventually(f"{group} has committed", is_committed)


def committed(cluster: LoopbackCluster, group: str, topic: str, partitions: int) -> dict[int, int]:
    """The group's offsets, by the partitions that have one."""
    with closing(Consumer({**cluster.client_config, "group.id": group})) as consumer:
        places = consumer.committed([TopicPartition(topic, number) for number in range(partitions)], DEADLINE_SECONDS)
    return {place.partition: place.offset for place in places if place.offset >= 0}
