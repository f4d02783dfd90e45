"""Runs the guide's "From one server to five, and back", under transactions on a compacted and a tiered topic."""

import argparse
import itertools
import threading
import time

import guides
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from hosts import Network, eventually, isolated

PARTITIONS = 5
SMALL_SEGMENTS = {"segment.bytes": "1048576", "segment.ms": "2000"}
TOPICS = {
    "history": {**SMALL_SEGMENTS, "remote.storage.enable": "true", "local.retention.ms": "2000"},
    "latest": {**SMALL_SEGMENTS, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"},
}
KEYS = 20
# The guide's waits of minutes, and the timers of retention and compaction, shortened.
SETTINGS = (
    "loggos.balance.delay.ms=3000;loggos.balance.broker.timeout.ms=10000;"
    "log.retention.check.interval.ms=1000;log.cleaner.backoff.ms=1000"
)


class Writer:
    """Writes each number to both topics in one transaction, and aborts every seventh."""

    def __init__(self, config: dict[str, str | int]) -> None:
        self.producer = Producer({**config, "transactional.id": "writer", "socket.timeout.ms": 10_000})
        self.committed: list[int] = []
        self.is_running = True
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self) -> None:
        self.producer.init_transactions(60)
        for number in itertools.takewhile(lambda _: self.is_running, itertools.count()):
            self.producer.begin_transaction()
            self.producer.produce("history", str(number), partition=number % PARTITIONS)
            self.producer.produce("latest", str(number), key=str(number % KEYS))
            if number % 7 == 0:
                self.producer.flush(60)
                self.producer.abort_transaction(60)
            elif self.commit():
                self.committed.append(number)
            time.sleep(0.03)

    def commit(self) -> bool:
        while True:
            try:
                self.producer.commit_transaction(60)
                return True
            except KafkaException as failure:
                if failure.args[0].txn_requires_abort():
                    self.producer.abort_transaction(60)
                    return False
                if not failure.args[0].retriable():
                    raise

    def await_progress(self) -> None:
        count = len(self.committed)
        eventually("transactions commit", lambda: len(self.committed) > count + 100)


class Story:
    def __init__(self, network: Network) -> None:
        self.network = network
        self.config: dict[str, str | int] = {"bootstrap.servers": "a,b", "log_level": 0}
        self.writer: Writer | None = None

    def follow(self, binary: str) -> None:
        self.network.install(binary)
        for name in "abcde":
            self.network.host(name).must(f"export LOGGOS_TIER={self.network.root}/bucket LOGGOS_SET='{SETTINGS}'")
        (self.network.root / "bucket").mkdir()

        events = {
            "# Applications create topics, and write.": self.begin_traffic,
            "# Five minutes later, all five have their share.": lambda: self.await_spread({1001, 1002, 1003, 1004, 1005}),
            "# c is destroyed.": lambda: self.network.host("c").kill(),
            "# Half an hour later, the others have its replicas.": lambda: self.await_spread({1001, 1002, 1004, 1005}),
        }
        for step in guides.steps("procedures.md#from-one-server-to-five-and-back"):
            print(step.text)
            if isinstance(step, guides.Event):
                events[step.text]()
            else:
                self.run(step.hosts[0], step.text)

        self.await_spread({1001, 1002, 1004})
        self.check()

    def run(self, name: str, command: str) -> None:
        host = self.network.host(name)
        print(host.must(command), end="")
        if command.startswith("loggos serve"):
            # Brokers get their ids in the order in which they register.
            eventually("the server is up", lambda: host.succeeds("loggos health"))

    def begin_traffic(self) -> None:
        admin = AdminClient(self.config)
        topics = [NewTopic(name, PARTITIONS, config=configs) for name, configs in TOPICS.items()]
        for creation in admin.create_topics(topics).values():
            creation.result(60)
        self.writer = Writer(self.config)
        self.writer.await_progress()

    def await_spread(self, brokers: set[int]) -> None:
        """Waits until each partition has three replicas in sync, and `brokers` share them evenly."""
        admin = AdminClient(self.config)

        def is_spread() -> bool:
            topics = admin.list_topics(timeout=30).topics
            partitions = [partition for name in TOPICS for partition in topics[name].partitions.values()]
            replicas = [broker for partition in partitions for broker in partition.replicas]
            is_even = all(abs(replicas.count(broker) - len(replicas) / len(brokers)) <= 2 for broker in brokers)
            is_complete = all(len(partition.replicas) == len(partition.isrs) == 3 for partition in partitions)
            return is_complete and is_even and set(replicas) == brokers

        eventually(f"the replicas are on {brokers}", is_spread)
        assert self.writer
        self.writer.await_progress()

    def read(self, topic: str) -> list[int]:
        consumer = Consumer({**self.config, "group.id": "check", "enable.partition.eof": True})
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        numbers: list[int] = []
        ended: set[int | None] = set()

        def has_read_all() -> bool:
            for record in consumer.consume(100_000, 0.5):
                if record.error():
                    ended.add(record.partition())
                else:
                    numbers.append(int(record.value() or b""))
            return len(ended) == PARTITIONS

        eventually(f"{topic} is read to its end", has_read_all)
        return numbers

    def check(self) -> None:
        assert self.writer and self.writer.thread.is_alive()
        self.writer.is_running = False
        self.writer.thread.join()
        committed = self.writer.committed

        # The markers of the last transaction follow its commit.
        eventually("the last transaction is visible", lambda: committed[-1] in self.read("history"))
        assert sorted(self.read("history")) == committed, "every committed record is there once, and no other"

        eventually("the last transaction is visible", lambda: committed[-1] in self.read("latest"))
        latest = self.read("latest")
        assert len(latest) == len(set(latest)) < len(committed), "the topic is compacted"
        assert set(latest) <= set(committed)
        assert {number % KEYS: number for number in latest} == {number % KEYS: number for number in committed}

        assert any(path.is_file() for path in (self.network.root / "bucket").rglob("*")), "the topic is tiered"
        print(f"{len(committed)} transactions were committed, and each is there once, on three replicas")


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binary")
given = parser.parse_args()
isolated(lambda network: Story(network).follow(given.binary))
