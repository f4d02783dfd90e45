"""One broker of Kafka 3.9 on ZooKeeper, and one of Loggos."""

from contextlib import closing

from cluster import start_cluster
from machine import JAVA, Machine
from wire import KAFKA_JARS, Connection


def start_kafka(machine: Machine, java: list[str] = JAVA) -> str:
    """Returns its address."""
    jars = f"{KAFKA_JARS}/*"
    port = machine.free_port()
    zookeeper = {"dataDir": "zookeeper", "clientPort": port, "clientPortAddress": "127.0.0.1", "admin.enableServer": "false"}
    main = "org.apache.zookeeper.server.ZooKeeperServerMain"
    machine.start("zookeeper", [*JAVA, "-cp", jars, main, machine.write_properties("zoo.cfg", zookeeper)])

    address = machine.free_address()
    properties = {
        "broker.id": 1,
        "listeners": f"PLAINTEXT://{address}",
        "zookeeper.connect": f"127.0.0.1:{port}",
        "zookeeper.connection.timeout.ms": 120_000,
        "log.dirs": machine.directory / "kafka",
        "offsets.topic.replication.factor": 1,
        "offsets.topic.num.partitions": 1,
        "transaction.state.log.replication.factor": 1,
        "transaction.state.log.min.isr": 1,
        "transaction.state.log.num.partitions": 1,
        "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
        "super.users": "User:ANONYMOUS",
    }
    machine.start("kafka", [*java, "-cp", jars, "kafka.Kafka", machine.write_properties("kafka.properties", properties)])
    machine.wait_until("Kafka has started", lambda: is_registered(address))
    return address


def is_registered(address: str) -> bool:
    try:
        with closing(Connection(address)) as connection:
            return bool(connection.call("Metadata", 1, Topics=[])["Brokers"])
    except ConnectionError:
        return False


def start_loggos(machine: Machine) -> str:
    return start_cluster(machine, size=1).bootstrap


def create_topic(machine: Machine, address: str, name: str, partitions: int = 1, configs: dict[str, str] | None = None) -> None:
    """Returns when the broker leads all its partitions."""
    entries = [{"Name": key, "Value": value} for key, value in (configs or {}).items()]
    topic = {"Name": name, "NumPartitions": partitions, "ReplicationFactor": 1, "Configs": entries}
    asked = [{"Name": name, "Partitions": [{"PartitionIndex": one, "Timestamp": -1} for one in range(partitions)]}]

    with closing(Connection(address)) as connection:
        created = connection.call("CreateTopics", 2, Topics=[topic])
        assert created["Topics"][0]["ErrorCode"] == 0, created

        def leads() -> bool:
            listed = connection.call("ListOffsets", 1, ReplicaId=-1, Topics=asked)
            return not any(one["ErrorCode"] for one in listed["Topics"][0]["Partitions"])

        machine.wait_until(f"{address} leads {name}", leads)
