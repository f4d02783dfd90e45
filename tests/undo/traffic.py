"""A producer that writes before, during and after a mistake, and remembers where each record was acknowledged."""

import itertools
import threading
import time
from contextlib import suppress
from dataclasses import dataclass

from client import eventually
from cluster import LoopbackCluster
from confluent_kafka import KafkaError, KafkaException, Message, Producer

PAUSE_SECONDS = 0.03


@dataclass(frozen=True)
class Acknowledged:
    value: bytes
    partition: int
    offset: int


class Traffic:
    def __init__(self, cluster: LoopbackCluster, topic: str, partitions: int, age_ms: int) -> None:
        """Returns once records are being acknowledged."""
        self.topic = topic
        self.partitions = partitions
        self.age_ms = age_ms
        # It must not create a deleted topic again, whose name the undelete takes.
        self.producer = Producer({**cluster.client_config, "acks": "all", "allow.auto.create.topics": False})
        self.acknowledged: list[Acknowledged] = []
        self.is_stopped = threading.Event()
        self.thread = threading.Thread(target=self._write, daemon=True)
        self.thread.start()
        eventually(f"{topic} takes records", lambda: self.acknowledged)

    def stop(self) -> None:
        self.is_stopped.set()
        self.thread.join()
        self.producer.purge()

    def _note(self, error: KafkaError | None, message: Message) -> None:
        if error is None:
            self.acknowledged.append(Acknowledged(message.value(), message.partition(), message.offset()))

    def _write(self) -> None:
        for number in itertools.count():
            if self.is_stopped.wait(PAUSE_SECONDS):
                return

            value = f"traffic-{number}".encode()
            timestamp = int(time.time() * 1000) - self.age_ms
            # The client refuses records once it knows that the topic is gone.
            with suppress(KafkaException, BufferError):
                partition = number % self.partitions
                self.producer.produce(self.topic, value, value, partition=partition, timestamp=timestamp, on_delivery=self._note)
            self.producer.poll(0)
