"""Numbered records that flow through an application, and the check of what arrives."""

import collections
import threading
from collections.abc import Callable

from cluster import LoopbackCluster
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

RECORDS_PER_SECOND = 10
# So many new records show that an application works, and they reach every partition.
PROGRESS_RECORDS = 10


class Source:
    """Calls `write` with 0, 1, 2 and so on, at a steady rate."""

    def __init__(self, write: Callable[[int], None], first: int = 0, per_second: int = RECORDS_PER_SECOND) -> None:
        self.interval = 1 / per_second
        self.write = write
        self.count = first
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self) -> None:
        while not self.stopped.wait(self.interval):
            self.write(self.count)
            self.count += 1

    def stop(self) -> None:
        assert self.thread.is_alive(), "the source has failed"
        self.stopped.set()
        self.thread.join()


def produce_numbers(cluster: LoopbackCluster, topic: str, per_second: int = RECORDS_PER_SECOND) -> Source:
    """Writes each number once, to the topic's three partitions in turn."""
    producer = Producer(cluster.client_config | {"enable.idempotence": "true"})
    return Source(lambda number: producer.produce(topic, str(number), partition=number % 3), per_second=per_second)


class Output:
    """Reads the committed records of a topic, and compares their numbers with the source's."""

    def __init__(self, cluster: LoopbackCluster, topic: str, source: Source, number_of: Callable[[bytes], int] = int) -> None:
        self.machine = cluster.servers[0].machine
        self.source = source
        self.number_of = number_of
        self.arrivals: collections.Counter[int] = collections.Counter()

        self.machine.wait_until(f"{topic} exists", lambda: topic in cluster.topics())
        partitions = cluster.admin.list_topics(topic, timeout=60).topics[topic].partitions
        config = {"group.id": "checker", "enable.auto.commit": "false", "isolation.level": "read_committed"}
        self.consumer = Consumer(cluster.client_config | config)
        self.consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in partitions])

    def read(self, seconds: float) -> None:
        for record in self.consumer.consume(100_000, seconds):
            # The consumer retries by itself. If it can't, the missing records fail the run.
            if record.error() is None:
                self.arrivals[self.number_of(record.value())] += 1

    def await_first(self, count: int) -> None:
        def have_arrived() -> bool:
            self.read(0.2)
            return all(number in self.arrivals for number in range(count))

        self.machine.wait_until(f"the first {count} records have arrived", have_arrived)

    def await_progress(self) -> None:
        """Waits for all records so far, and for some that are not written yet."""
        self.await_first(self.source.count + PROGRESS_RECORDS)

    def finish(self, is_exactly_once: bool) -> None:
        self.source.stop()
        self.await_first(self.source.count)
        # A duplicate of the last records would come after them.
        self.read(3)
        self.consumer.close()

        assert len(self.arrivals) == self.source.count, "records have arrived that were never written"
        repeated = sorted(number for number, count in self.arrivals.items() if count > 1)
        assert not (is_exactly_once and repeated), f"these records have arrived more than once: {repeated}"
        print(f"{self.source.count} records, none lost, {len(repeated)} repeated")
