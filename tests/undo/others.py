"""What other teams do meanwhile: their tests create, fill, purge and delete topics."""

import itertools
import random
import threading
from contextlib import suppress

import client
from client import eventually
from cluster import LoopbackCluster
from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

TIMEOUT_SECONDS = 30
# More than the pins that a cluster keeps for deleted topics.
FLOOD_TOPICS = 130
# More than any topic of a mistake has.
FLOOD_RECORDS = 1000


class Others:
    def __init__(self, cluster: LoopbackCluster, draw: random.Random) -> None:
        self.cluster = cluster
        self.draw = draw
        self.admin = AdminClient(cluster.client_config)
        # A flood has more records than the producer's queue takes by default.
        limits = {"linger.ms": 20, "message.timeout.ms": 1000 * TIMEOUT_SECONDS, "queue.buffering.max.messages": 0}
        self.producer = Producer({**cluster.client_config, **limits})
        self.numbers = itertools.count()
        self.is_stopped = threading.Event()
        self.thread = threading.Thread(target=self._run_tests, daemon=True)

    def start(self) -> None:
        self.thread.start()

    def stop(self) -> None:
        self.is_stopped.set()
        self.thread.join()

    def create(self, count: int, records: int) -> list[str]:
        names = [f"test-{next(self.numbers)}" for _ in range(count)]
        for created in self.admin.create_topics([NewTopic(name, 1, 3) for name in names], request_timeout=60).values():
            created.result()

        for name in names:
            self.producer.list_topics(name, TIMEOUT_SECONDS)
            for _ in range(records):
                self.producer.produce(name, b"fixture")
        self.producer.flush(TIMEOUT_SECONDS)
        return names

    def delete(self, name: str) -> None:
        self.admin.delete_topics([name], operation_timeout=TIMEOUT_SECONDS, request_timeout=TIMEOUT_SECONDS)[name].result()

    def flood(self, older: list[str]) -> None:
        """Deletes the `older` topics one by one, or else as many short-lived ones."""
        for number in range(FLOOD_TOPICS):
            name = older[number] if older else self.create(1, FLOOD_RECORDS)[0]
            with suppress(KafkaException):
                self.delete(name)
        eventually("a snapshot follows the deletions", lambda: client.run(self.cluster, "tier", "snapshot").succeeded)

    def _run_tests(self) -> None:
        while not self.is_stopped.wait(self.draw.uniform(0, 1)):
            # Their requests may fail while servers restart.
            with suppress(KafkaException):
                (name,) = self.create(1, 10)
                if self.draw.random() < 0.3:
                    for purged in self.admin.delete_records([TopicPartition(name, 0, -1)], request_timeout=10).values():
                        purged.result()
                self.delete(name)
