"""Numbered records for an application, and the check that they arrive."""

import time
from collections.abc import Iterable, Sequence
from typing import Protocol

from confluent_kafka import KafkaError, Message, Producer
from deployment import ClientConfig, Deployment, Loop
from machine import DEADLINE_SECONDS

KEYS = 5
PAUSE_SECONDS = 2
BACKLOG_RECORDS_PER_PARTITION = 20


class Reader(Protocol):
    # The numbers of the records that it has got.
    received: set[int]


def received_by(readers: Iterable[Reader]) -> set[int]:
    return set().union(*(reader.received for reader in readers))


class Feed:
    """Writes the numbers from `first` on to some partitions of a topic in turn. A number's key is its remainder by KEYS."""

    def __init__(
        self, deployment: Deployment, config: ClientConfig, topic: str, partitions: Sequence[int] = (0, 1, 2), first: int = 0
    ) -> None:
        self.deployment = deployment
        self.topic = topic
        self.partitions = partitions
        self.producer = Producer(config)
        self.loop: Loop | None = None
        self.errors: list[KafkaError] = []
        self.count = first
        # Consumers that begin at the end rightly miss the records before this number.
        self.first_due = first

    def write(self, partition: int | None = None, hours_ago: float = 0) -> None:
        if partition is None:
            partition = self.partitions[self.count % len(self.partitions)]
        timestamp = int((time.time() - 3600 * hours_ago) * 1000)

        key = str(self.count % KEYS)
        self.producer.produce(self.topic, str(self.count), key, partition, on_delivery=self.note_delivery, timestamp=timestamp)
        self.producer.poll(0)
        self.count += 1

    def note_delivery(self, error: KafkaError | None, _: Message) -> None:
        if error is not None:
            self.errors.append(error)

    def flush(self) -> None:
        unsent = self.producer.flush(DEADLINE_SECONDS)
        assert unsent == 0 and not self.errors, f"writes to {self.topic} have failed: {unsent} unsent, {self.errors}"

    def write_backlog(self, partitions: Iterable[int] = (0, 1, 2), hours_ago: float = 0) -> None:
        """Old timestamps take the place of a wait: a false lag meets the alerts' thresholds at once."""
        for partition in partitions:
            for _ in range(BACKLOG_RECORDS_PER_PARTITION):
                self.write(partition, hours_ago)
        self.flush()

    def flow(self) -> None:
        self.stop()
        self.loop = self.deployment.repeat(self.write, PAUSE_SECONDS)

    def start(self, *readers: Reader) -> None:
        """Lets records flow, and waits until readers that begin at the end have begun. All later records are due."""
        self.flow()

        def have_begun() -> bool:
            partitions_read = {number % len(self.partitions) for number in received_by(readers)}
            return all(reader.received for reader in readers) and len(partitions_read) == len(self.partitions)

        self.deployment.wait_until(f"{self.topic} is being read", have_begun)
        self.first_due = self.count

    def stop(self) -> None:
        if self.loop is not None:
            self.loop.stop()

    def await_delivery(self, *readers: Reader) -> None:
        """Waits until the readers together have every record that is due."""
        due = set(range(self.first_due, self.count))
        self.flush()
        self.deployment.wait_until(f"the {len(due)} records of {self.topic} have arrived", lambda: due <= received_by(readers))

    def finish(self, *groups: Sequence[Reader]) -> None:
        """Each group must get all records, and new ones in each of the feed's partitions."""
        self.stop()
        for _ in self.partitions:
            self.write()

        for readers in groups:
            self.await_delivery(*readers)
