"""Sends the same older requests to Kafka 3.9 and to Loggos, and compares the responses."""

import time
from collections.abc import Iterator
from random import Random

from brokers import create_topic, start_kafka, start_loggos
from confluent_kafka import Producer
from machine import Machine
from wire import GZIP, Connection, fetch_body, gzipped, message, parse, produce_body

# An hour ago, which both brokers accept as a record's time.
TIME = int(time.time() - 3600) * 1000
LATEST, EARLIEST = -1, -2
TOPIC, PREFIXED, ANY, READ, ALLOW = 2, 4, 1, 3, 3

# The steps in which Loggos differs on purpose, with its result. docs/reference/api-versions.md has the reasons.
DIFFERENCES = {
    "Produce: a cut message after a whole one": (2, -1),
    "Produce: no message": (87, -1),
    "Produce: not gzip": (2, -1),
    "Produce: an unknown codec": (76, -1),
    "Produce: 256 MiB of zeros in gzip": (10, -1),
    "ListOffsets 0: a time within a segment": (0, [2, 0]),
    "Fetch 3: zstd": (0, [b"zstd"]),
    "DescribeConfigs 0: is_default": {"retention.ms": False, "cleanup.policy": True},
}

Steps = Iterator[tuple[str, object]]


def comparable(value: object) -> object:
    """A response without the wording of its errors, and with its lists of structs in one order."""
    if isinstance(value, dict):
        return {name: comparable(field) for name, field in value.items() if name != "ErrorMessage"}
    if isinstance(value, list) and value and isinstance(value[0], dict):
        return sorted(map(comparable, value), key=repr)
    return value


class Broker:
    def __init__(self, machine: Machine, address: str) -> None:
        self.machine = machine
        self.address = address
        self.call = Connection(address).call

    def create(self, name: str, partitions: int = 1, configs: dict[str, str] | None = None) -> None:
        create_topic(self.machine, self.address, name, partitions, configs)

    def produce(self, version: int, topic: str, records: bytes, **options: int) -> tuple[int, int]:
        result = self.call("Produce", version, **produce_body(topic, records, **options))["Responses"][0]["PartitionResponses"][0]
        return result["ErrorCode"], result["BaseOffset"]

    def fetch(self, version: int, topic: str, offset: int, max_bytes: int = 1 << 20) -> dict:
        """The last response, with the records of all those that a consumer needs from the offset on.

        Kafka's may end early, begin before the offset, and have a record twice.
        """
        records = []
        while True:
            response = self.call("Fetch", version, **fetch_body(topic, {0: offset}, max_bytes))
            partition = response["Responses"][0]["Partitions"][0]
            new = {record["offset"]: record for record in parse(partition["Records"] or b"") if record["offset"] >= offset}
            if not new:
                partition["Records"] = tuple(records)
                return response

            records += new.values()
            offset = max(new) + 1

    def records(self, version: int, topic: str, offset: int = 0, max_bytes: int = 1 << 20) -> tuple[int, tuple[dict, ...]]:
        partition = self.fetch(version, topic, offset, max_bytes)["Responses"][0]["Partitions"][0]
        return partition["ErrorCode"], partition["Records"]

    def offsets(self, topic: str, timestamp: int, count: int = 1) -> tuple[int, list[int]]:
        asked = [{"Name": topic, "Partitions": [{"PartitionIndex": 0, "Timestamp": timestamp, "MaxNumOffsets": count}]}]
        result = self.call("ListOffsets", 0, ReplicaId=-1, Topics=asked)["Topics"][0]["Partitions"][0]
        return result["ErrorCode"], result["OldStyleOffsets"]


def versions(broker: Broker) -> Steps:
    first = {key["ApiKey"]: key["MinVersion"] for key in broker.call("ApiVersions", 0)["ApiKeys"]}
    # Keys 4 to 7 and 38 to 41 are for Kafka's controller, and for delegation tokens.
    yield "ApiVersions: first versions", {key: first.get(key) for key in [*range(4), *range(8, 38), *range(42, 52)]}


def topics(broker: Broker) -> Steps:
    for version in 0, 1:
        config = [{"Name": "retention.ms", "Value": "999000"}]
        new = [
            {"Name": f"made-{version}", "NumPartitions": 2, "ReplicationFactor": 1, "Configs": config},
            {"Name": f"placed-{version}", "NumPartitions": -1, "ReplicationFactor": -1, "Assignments": [{"BrokerIds": [1]}]},
            {"Name": "no spaces", "NumPartitions": 1, "ReplicationFactor": 1},
        ]
        for attempt in "new", "again":
            yield f"CreateTopics {version}: {attempt}", broker.call("CreateTopics", version, Topics=new)

    tried = [{"Name": "tried", "NumPartitions": 1, "ReplicationFactor": 1}]
    yield "CreateTopics 1: validate only", broker.call("CreateTopics", 1, Topics=tried, validateOnly=True)
    yield "DeleteTopics 0", broker.call("DeleteTopics", 0, TopicNames=["placed-0", "tried"], TimeoutMs=60_000)

    keys = ["retention.ms", "cleanup.policy"]
    resources = [{"ResourceType": TOPIC, "ResourceName": name, "ConfigurationKeys": keys} for name in ("made-0", "tried")]
    described = broker.call("DescribeConfigs", 0, Resources=resources)
    configs = [config for result in described["Results"] for config in result["Configs"]]
    yield "DescribeConfigs 0: is_default", {config["Name"]: config.pop("IsDefault") for config in configs}
    yield "DescribeConfigs 0", described

    directories = broker.call("DescribeLogDirs", 0, Topics=[{"Topic": "made-0", "Partitions": [0, 1]}])["Results"]
    yield "DescribeLogDirs 0", [directory | {"LogDir": ""} for directory in directories]
    moves = [{"Path": "/no/such/directory", "Topics": [{"Name": "made-0", "Partitions": [0]}]}]
    yield "AlterReplicaLogDirs 0", broker.call("AlterReplicaLogDirs", 0, Dirs=moves)


def random_records(broker: Broker) -> Steps:
    """Every format in every version, with any offsets."""
    random = Random(1)
    for magic in 0, 1:
        topic = f"format-{magic}"
        broker.create(topic)
        for number in range(30):
            fields = [random.choice([None, b"", random.randbytes(random.randrange(300))]) for _ in range(12)]
            pairs = list(zip(fields[::2], fields[1::2], strict=True))[: random.randint(1, 6)]
            times = [TIME + random.randrange(1000) for _ in pairs]
            offsets = [random.randrange(9) for _ in pairs]
            records = b"".join(message(magic, *one[0], one[1], 0, one[2]) for one in zip(pairs, times, offsets, strict=True))
            records = gzipped(magic, records, max(times)) if number % 2 else records
            version = number % 3
            yield f"Produce {version}: set {number} of {topic}", broker.call("Produce", version, **produce_body(topic, records))

        # Format 1 would show the time that Loggos gives to a record of format 0.
        for version in range(4 if magic else 2):
            for offset in 0, 1, 17, 50, 1000:
                yield f"Fetch {version}: {topic} from {offset}", broker.fetch(version, topic, offset)


def invalid_records(broker: Broker) -> Steps:
    valid = message(1, b"key", b"value", TIME)
    corrupt = valid[:-1] + b"?"
    sets = {
        "a wrong CRC": valid + corrupt,
        "a wrong CRC inside gzip": gzipped(1, valid + corrupt, TIME),
        "a length below any message's": valid[:8] + b"\0\0\0\5" + valid[12:],
        "format 7": valid[:16] + b"\7" + valid[17:],
        "two formats": valid + message(0, b"key", b"value"),
        "another format inside gzip": gzipped(1, message(0, b"key", b"value"), TIME),
        "gzip inside gzip": gzipped(1, gzipped(1, valid, TIME), TIME),
        "gzip twice": gzipped(1, valid, TIME) * 2,
        "gzip of nothing": gzipped(1, b"", TIME),
        "gzip without a value": message(1, None, None, TIME, GZIP),
        "zstd": message(1, None, b"any", TIME, 4),
        "a message above max.message.bytes": message(1, b"key", bytes(200_000), TIME),
        "a set above max.message.bytes": message(1, b"key", bytes(60_000), TIME) * 2,
        "no key for a compacted topic": message(1, None, b"value", TIME),
        "not gzip": message(1, None, b"plain", TIME, GZIP),
        "an unknown codec": message(1, None, b"any", TIME, 7),
        "no message": b"",
    }
    broker.create("strict", configs={"max.message.bytes": "100000", "cleanup.policy": "compact"})
    for name, records in sets.items():
        yield f"Produce: {name}", broker.produce(2, "strict", records)
    yield "Produce: acks=2", broker.produce(2, "strict", valid, acks=2)
    yield "Produce: an unknown partition", broker.produce(2, "strict", corrupt, partition=9)
    yield "Produce: nothing invalid is stored", broker.offsets("strict", LATEST)

    broker.create("lenient", 2)
    mixed = [{"Name": "lenient", "PartitionData": [{"Index": 0, "Records": corrupt}, {"Index": 1, "Records": valid}]}]
    yield "Produce: one partition of two", broker.call("Produce", 2, Acks=-1, TimeoutMs=60_000, TopicData=mixed)
    yield "Produce: a cut message after a whole one", broker.produce(2, "lenient", valid + valid[:-1])
    yield (
        "Produce: 256 MiB of zeros in gzip",
        broker.produce(2, "lenient", gzipped(1, message(1, b"", bytes(1 << 20), TIME) * 256)),
    )


def limits(broker: Broker) -> Steps:
    broker.create("large")
    broker.produce(2, "large", message(1, None, b"x" * 5000, TIME))
    broker.produce(2, "large", gzipped(1, message(1, None, b"y" * 5000, TIME), TIME))
    for version in range(4):
        yield f"Fetch {version}: a message above the limit", broker.records(version, "large", 0, 1000)
        yield f"Fetch {version}: a message that fits only compressed", broker.records(version, "large", 1, 1000)
        yield f"Fetch {version}: at the end", broker.fetch(version, "large", 2)
        yield f"Fetch {version}: an unknown topic", broker.fetch(version, "tried", 0)

    broker.create("stamped", configs={"message.timestamp.type": "LogAppendTime"})
    response = broker.call("Produce", 2, **produce_body("stamped", message(1, None, b"value", TIME)))
    appended_at = response["Responses"][0]["PartitionResponses"][0]["LogAppendTimeMs"]
    [record] = broker.records(2, "stamped")[1]
    yield "LogAppendTime", (appended_at > TIME, record | {"time": record["time"] - appended_at})


def current_records(broker: Broker) -> Steps:
    broker.create("transactions")
    producer = Producer({"bootstrap.servers": broker.address, "transactional.id": "older", "log_level": 0})
    producer.init_transactions()
    for number, end in enumerate([producer.commit_transaction, producer.abort_transaction, producer.commit_transaction]):
        producer.begin_transaction()
        producer.produce("transactions", b"%d" % number, headers={"left": b"out"}, timestamp=TIME)
        producer.flush()
        end()
        ends = 2 * (number + 1)
        broker.machine.wait_until("the marker is written", lambda e=ends: broker.offsets("transactions", LATEST) == (0, [e]))
    for offset in range(7):
        yield f"Fetch 3: transactions from {offset}", broker.fetch(3, "transactions", offset)

    broker.create("zstd", configs={"compression.type": "zstd"})
    producer = Producer({"bootstrap.servers": broker.address, "compression.type": "zstd", "log_level": 0})
    producer.produce("zstd", b"zstd" * 100)
    producer.flush()
    code, records = broker.records(3, "zstd")
    yield "Fetch 3: zstd", (code, [record["value"][:4] for record in records])

    markers = [{"ProducerId": 77, "Topics": [{"Name": "tried", "PartitionIndexes": [0, 1]}]}]
    yield "WriteTxnMarkers 0", broker.call("WriteTxnMarkers", 0, Markers=markers)


def offsets(broker: Broker) -> Steps:
    broker.create("times")
    for timestamp in LATEST, EARLIEST:
        yield f"ListOffsets 0: {timestamp} without records", broker.offsets("times", timestamp, 5)
    broker.produce(2, "times", b"".join(message(1, None, b"value", TIME + number) for number in range(4)))
    for name, timestamp in {"latest": LATEST, "earliest": EARLIEST, "-3": -3, "before all": 5, "after all": 2 * TIME}.items():
        for count in 0, 1, 5:
            yield f"ListOffsets 0: {count} of {name}", broker.offsets("times", timestamp, count)
    yield "ListOffsets 0: a time within a segment", broker.offsets("times", TIME + 2, 5)
    yield "ListOffsets 0: an unknown topic", broker.offsets("tried", LATEST)

    for version in 0, 1:
        asked = [{"Topic": name, "Partitions": [{"Partition": 0, "LeaderEpoch": 0}]} for name in ("times", "tried")]
        yield f"OffsetForLeaderEpoch {version}", broker.call("OffsetForLeaderEpoch", version, Topics=asked)

    def has_coordinator() -> bool:
        broker.call("FindCoordinator", 0, Key="group")
        return broker.call("OffsetFetch", 2, GroupId="group", Topics=None)["ErrorCode"] == 0

    broker.machine.wait_until("groups have a coordinator", has_coordinator)
    for version in 0, 1:
        group = f"group-{version}"
        partitions = [{"PartitionIndex": one, "CommittedOffset": 3 + version, "CommittedMetadata": ""} for one in (0, 9)]
        committed = broker.call("OffsetCommit", version, GroupId=group, Topics=[{"Name": "made-0", "Partitions": partitions}])
        yield f"OffsetCommit {version}", committed
        asked = [{"Name": "made-0", "PartitionIndexes": [0, 1]}]
        yield f"OffsetFetch {version}", broker.call("OffsetFetch", version, GroupId=group, Topics=asked)


def acls(broker: Broker) -> Steps:
    acl = {
        "ResourceType": TOPIC,
        "ResourceName": "t",
        "Principal": "User:a",
        "Host": "*",
        "Operation": READ,
        "PermissionType": ALLOW,
    }
    yield "CreateAcls 0", broker.call("CreateAcls", 0, Creations=[acl, acl | {"ResourceName": "*"}])
    broker.call("CreateAcls", 1, Creations=[acl | {"ResourcePatternType": PREFIXED}])

    everything = dict.fromkeys(["ResourceNameFilter", "PrincipalFilter", "HostFilter"])
    everything |= dict.fromkeys(["ResourceTypeFilter", "PatternTypeFilter", "Operation", "PermissionType"], ANY)
    yield "DescribeAcls 0", broker.call("DescribeAcls", 0, **everything)
    yield "DeleteAcls 0", broker.call("DeleteAcls", 0, Filters=[everything])
    yield "DeleteAcls 0 leaves prefixed ACLs", broker.call("DescribeAcls", 1, **everything)


def results(broker: Broker) -> dict[str, object]:
    parts = [versions, topics, random_records, invalid_records, limits, current_records, offsets, acls]
    return {name: comparable(result) for part in parts for name, result in part(broker)}


def run(machine: Machine) -> None:
    ours = results(Broker(machine, start_loggos(machine)))
    theirs = results(Broker(machine, start_kafka(machine)))

    wrong = []
    for name, result in ours.items():
        if name in DIFFERENCES:
            print(f"{name}: Kafka {theirs[name]}, Loggos {result}")
            is_right = result == DIFFERENCES[name] != theirs[name]
        else:
            is_right = result == theirs[name]
        if not is_right:
            wrong.append(f"{name}\n  Kafka:  {theirs[name]!r:.300}\n  Loggos: {result!r:.300}")

    assert not wrong, "\n".join(["these results are not the expected ones:", *wrong])
    print(f"{len(ours) - len(DIFFERENCES)} results are equal, and {len(DIFFERENCES)} differ on purpose")
