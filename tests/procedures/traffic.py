"""Real clients that write all the time, from a host of their own: librdkafka's records, and kazoo's nodes under a lock."""

import itertools
import logging
import threading
import time
import uuid
from collections.abc import Collection, Iterator
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from hosts import Host, Network, eventually
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException, NodeExistsError
from kazoo.handlers.threading import KazooTimeoutError

# A machine that vanishes closes no connection.
TIMEOUTS = {"socket.timeout.ms": 5000, "socket.connection.setup.timeout.ms": 3000, "reconnect.backoff.max.ms": 1000}
logging.disable()


class Application:
    """Writes numbered records to all partitions of a topic in turn."""

    def __init__(self, topic: str) -> None:
        self.topic = topic
        self.config: dict[str, Any] = {}
        self.partitions = 0
        self.numbers: Iterator[int] = itertools.count()
        # The partition and the value of each acknowledged record.
        self.records: list[tuple[int | None, bytes | None]] = []
        self.is_running = False
        self.thread: threading.Thread | None = None

    def start(self, config: dict[str, str]) -> None:
        """Starts, or restarts with another config."""
        self.stop()
        self.config = {**config, **TIMEOUTS, "log_level": 0}
        producer = Producer({**self.config, "enable.idempotence": True})

        def count_partitions() -> int:
            try:
                return len(producer.list_topics(timeout=10).topics[self.topic].partitions)
            except KafkaException, KeyError:
                return 0

        self.partitions = eventually(f"the application finds {self.topic} at {config['bootstrap.servers']}", count_partitions)
        self.is_running = True
        self.thread = threading.Thread(target=self.produce, args=[producer], daemon=True)
        self.thread.start()

    def stop(self) -> None:
        self.is_running = False
        if self.thread:
            self.thread.join()

    def produce(self, producer: Producer) -> None:
        def delivered(error: KafkaError | None, record: Message) -> None:
            if error is None:
                self.records.append((record.partition(), record.value()))

        while self.is_running:
            number = next(self.numbers)
            producer.produce(self.topic, str(number), partition=number % self.partitions, on_delivery=delivered)
            producer.poll(0)
            time.sleep(0.03)
        producer.flush(10)
        producer.purge()

    def await_progress(self) -> None:
        known = len(self.records)

        def has_written_everywhere() -> bool:
            return len({partition for partition, _ in self.records[known:]}) == self.partitions

        eventually("every partition takes a record", has_written_everywhere)

    def check(self) -> None:
        """Stops, and reads back all that was acknowledged."""
        self.stop()
        consumer = Consumer({**self.config, "group.id": "shop", "enable.auto.commit": False})
        consumer.assign([TopicPartition(self.topic, partition, OFFSET_BEGINNING) for partition in range(self.partitions)])
        read: list[tuple[int | None, bytes | None]] = []

        def has_read_all() -> bool:
            read.extend((record.partition(), record.value()) for record in consumer.consume(100_000, 0.5) if not record.error())
            return set(read) >= set(self.records)

        eventually("every acknowledged record is read", has_read_all)
        assert len(read) == len(set(read)), "a record is there twice"
        print(f"{len(self.records)} records were acknowledged, and none is lost")


class LockUsers:
    """One ZooKeeper client for each host. They contend for a lock, and write nodes under it."""

    def __init__(self, network: Network, tls: dict[str, Any]) -> None:
        self.network = network
        self.tls = tls
        self.nodes: list[str] = []
        # The spans of time in which a client has certainly held the lock.
        self.holds: list[tuple[float, float]] = []
        self.is_running = True
        self.contenders: dict[Host, threading.Thread] = {}

    def contend(self, host: Host) -> None:
        """This client knows one server, so it would find a second ensemble there."""
        while self.is_running:
            client = KazooClient(host.address, timeout=4, **self.tls)
            try:
                client.start(3)
                client.ensure_path_async("/app/written").get(timeout=5)
                while self.is_running:
                    self.write_under_lock(client)
                    time.sleep(0.15)
            except KazooException, KazooTimeoutError:
                time.sleep(0.1)
            client.stop()
            client.close()

    def write_under_lock(self, client: KazooClient) -> None:
        name = uuid.uuid4().hex
        # Both nodes end with the session, so no client can release another's lock.
        acquire = client.transaction()
        acquire.create("/app/lock", ephemeral=True)
        acquire.create(f"/app/{name}", ephemeral=True)
        if isinstance(acquire.commit_async().get(timeout=5)[0], NodeExistsError):
            return

        began = time.monotonic()
        time.sleep(0.05)
        ended = time.monotonic()

        release = client.transaction()
        release.delete(f"/app/{name}")
        release.delete("/app/lock")
        release.create(f"/app/written/{name}")
        if not any(isinstance(result, Exception) for result in release.commit_async().get(timeout=5)):
            self.holds.append((began, ended))
            self.nodes.append(name)

    def await_progress(self) -> None:
        for host in self.network.hosts.values():
            if host not in self.contenders:
                self.contenders[host] = threading.Thread(target=self.contend, args=[host], daemon=True)
                self.contenders[host].start()

        nodes = len(self.nodes)
        eventually("the ensemble takes a write", lambda: len(self.nodes) > nodes)

    def check(self, host: Host, excused: Collection[str]) -> None:
        """Stops, and reads back all nodes that were acknowledged, except those in `excused`."""
        assert all(thread.is_alive() for thread in self.contenders.values())
        self.is_running = False

        for (_, ended), (began, _) in itertools.pairwise(sorted(self.holds)):
            assert ended < began, "two clients have held the lock at once"

        acknowledged = set(self.nodes) - set(excused)
        client = KazooClient(host.address, **self.tls)
        client.start(60)
        client.retry(client.sync, "/app")
        lost = acknowledged - set(client.retry(client.get_children, "/app/written"))
        assert not lost, f"{len(lost)} nodes are lost"
        print(f"{len(acknowledged)} nodes were acknowledged, and none is lost")
