"""Debian's kafka-python at each `api_version` exchanges records with a current client, in both directions."""

import json
from contextlib import closing
from pathlib import Path

from cluster import LoopbackCluster, start_cluster
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from machine import DEADLINE_SECONDS, Machine
from wire import Connection

# The versions that fetch message formats 0 and 1, and those that fetch format 2.
OLDER = [(0, 8, 2), (0, 9), (0, 10, 0), (0, 10, 1), (0, 10, 2)]
NEWER = [(0, 11, 0), (1, 0, 0), (1, 1, 0), (2, 0, 0), (2, 1, 0)]
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
PARTITIONS = range(3)
EARLIEST_LOCAL = -4


class Exchange:
    """One topic. A record is its partition, offset, key and value."""

    def __init__(self, cluster: LoopbackCluster, topic: str, versions: list, configs: dict[str, str] | None = None) -> None:
        self.cluster = cluster
        self.topic = topic
        self.task = {"config": {"bootstrap_servers": cluster.bootstrap}, "topic": topic, "versions": versions}
        cluster.create_topic(topic, configs)

    def command(self, action: str, **more: object) -> list[str | Path]:
        return ["/usr/bin/python3", "-B", Path(__file__).with_name("pinned.py"), action, json.dumps(self.task | more)]

    def run(self, action: str, **more: object) -> list:
        return [json.loads(line) for line in self.cluster.servers[0].machine.run(self.command(action, **more)).splitlines()]

    def produce_currently(self, producer: Producer, name: str) -> None:
        for number in range(30):
            value = None if number == 29 else f"{number} " * 100
            producer.produce(self.topic, value, f"{name} {number % 12}", number % 3, headers={"left": b"out"})
        assert producer.flush(DEADLINE_SECONDS) == 0

    def read_currently(self) -> list[list]:
        """Aborted records too, which an older consumer can't tell from others."""
        config = {"group.id": "current", "enable.partition.eof": True, "isolation.level": "read_uncommitted", "check.crcs": True}
        records = []
        with closing(Consumer(self.cluster.client_config | config)) as consumer:
            consumer.assign([TopicPartition(self.topic, partition, OFFSET_BEGINNING) for partition in PARTITIONS])
            open_partitions = set(PARTITIONS)
            while open_partitions:
                record = consumer.poll(DEADLINE_SECONDS)
                if record.error():
                    assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
                    open_partitions.discard(record.partition())
                    continue

                assert record.timestamp()[1] > 0, "every record has a time"
                value = record.value() and record.value().decode()
                records.append([record.partition(), record.offset(), record.key().decode(), value])
        return sorted(records)

    def write(self) -> list[list]:
        """Writes with every version and codec, and returns what the pinned clients have written."""
        written = self.run("produce")
        for codec in CODECS:
            self.produce_currently(Producer(self.cluster.client_config | {"compression.type": codec}), codec)
        return written

    def compare(self, written: list[list]) -> None:
        """A current client must read all of `written`, and every pinned one what the current one reads."""
        stored = self.read_currently()
        assert all(record in stored for record in written), "an acknowledged record is missing"

        last_offsets = [max(record[1] for record in stored if record[0] == partition) for partition in PARTITIONS]
        for version, read in zip(self.task["versions"], self.run("consume", last_offsets=last_offsets), strict=True):
            assert read == stored, f"{version} has read {len(read)} records of {self.topic}, which has {len(stored)}"
            with closing(Consumer(self.cluster.client_config | {"group.id": f"{self.topic} {version}"})) as consumer:
                committed = consumer.committed([TopicPartition(self.topic, one) for one in PARTITIONS], DEADLINE_SECONDS)
            assert all(one.offset > last_offsets[one.partition] for one in committed), f"{version} has committed {committed}"
        print(f"{self.topic}: {len(self.task['versions'])} versions have read the same {len(stored)} records", flush=True)


def on_each_kind_of_topic(machine: Machine) -> None:
    flags = ["--tier", f"file://{machine.directory}/tier", "--set=log.cleaner.backoff.ms=200"]
    cluster = start_cluster(machine, size=1, flags=[*flags, "--set=log.retention.check.interval.ms=200"])
    plain = Exchange(cluster, "plain", OLDER + NEWER)
    plain.compare(plain.write())
    compacted(cluster)
    transactional(cluster)
    tiered(cluster)


def compacted(cluster: LoopbackCluster) -> None:
    configs = {"cleanup.policy": "compact", "segment.ms": "500", "max.compaction.lag.ms": "500", "min.cleanable.dirty.ratio": "0"}
    exchange = Exchange(cluster, "compacted", OLDER + NEWER, configs)
    exchange.write()
    latest = {record[2]: record for record in exchange.write()}

    def is_compacted() -> bool:
        records = exchange.read_currently()
        return len(records) == len({(record[0], record[2]) for record in records})

    cluster.wait_until("each key has one record", is_compacted)
    exchange.compare(list(latest.values()))


def transactional(cluster: LoopbackCluster) -> None:
    # With format 2, this kafka-python takes markers for records, on any broker.
    exchange = Exchange(cluster, "transactional", OLDER)
    written = exchange.write()
    for codec in CODECS:
        producer = Producer(cluster.client_config | {"transactional.id": codec, "compression.type": codec})
        producer.init_transactions()
        for end in producer.abort_transaction, producer.commit_transaction:
            producer.begin_transaction()
            exchange.produce_currently(producer, codec)
            end()
    exchange.compare(written + exchange.run("produce"))


def tiered(cluster: LoopbackCluster) -> None:
    configs = {"remote.storage.enable": "true", "segment.ms": "500", "local.retention.ms": "1"}
    exchange = Exchange(cluster, "tiered", OLDER + NEWER, configs)
    written = exchange.write()
    asked = [{"Name": "tiered", "Partitions": [{"PartitionIndex": one, "Timestamp": EARLIEST_LOCAL} for one in PARTITIONS]}]

    def is_tiered() -> bool:
        with closing(Connection(cluster.bootstrap)) as connection:
            starts = connection.call("ListOffsets", 8, ReplicaId=-1, Topics=asked)["Topics"][0]["Partitions"]
        return all(start["Offset"] > 0 for start in starts)

    cluster.wait_until("the first records are only in the tier", is_tiered)
    exchange.compare(written)


def with_security(machine: Machine) -> None:
    cluster = start_cluster(machine, size=1, is_secure=True)
    login = cluster.client_config
    exchange = Exchange(cluster, "secured", [version for version in OLDER + NEWER if version >= (0, 10)])
    exchange.task["config"] |= {
        "security_protocol": "SASL_SSL",
        "ssl_cafile": login["ssl.ca.location"],
        "sasl_mechanism": login["sasl.mechanism"],
        "sasl_plain_username": login["sasl.username"],
        "sasl_plain_password": login["sasl.password"],
    }
    exchange.compare(exchange.write())


def over_a_failover(machine: Machine) -> None:
    cluster = start_cluster(machine)
    exchange = Exchange(cluster, "failover", OLDER)
    exchange.task["config"]["bootstrap_servers"] = cluster.bootstrap.split(",")
    clients = machine.start("traffic", exchange.command("traffic"))

    def values(event: str, version: tuple[int, ...]) -> set[str]:
        lines = (json.loads(line) for line in clients.output().split("\n")[:-1] if line.startswith("["))
        return {value for name, pinned, value in lines if (name, tuple(pinned)) == (event, version)}

    def await_progress() -> None:
        goals = {version: len(values("acknowledged", version)) + 2 * len(PARTITIONS) for version in OLDER}
        machine.wait_until("all have written", lambda: all(len(values("acknowledged", one)) >= goals[one] for one in OLDER))
        written = set().union(*(values("acknowledged", version) for version in OLDER))
        machine.wait_until("all have read it", lambda: all(written <= values("read", version) for version in OLDER))

    await_progress()
    cluster.fail_over(await_progress)
    clients.kill()

    stored = {record[3] for record in exchange.read_currently()}
    assert all(values("acknowledged", version) <= stored for version in OLDER), "an acknowledged record is missing"
    exchange.compare([])
