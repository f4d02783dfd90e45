"""The cluster of every Python test, and the servers for loopback ports. tests/procedures/host_server.py has those for hosts."""

import functools
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Protocol

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic, PartitionMetadata, TopicMetadata
from machine import DEADLINE_SECONDS, TARGET, Machine, http

BINARY = Path(os.environ.get("LOGGOS_BINARY") or TARGET / "release/loggos").resolve()

# Takes the address of a server's first Kafka listener, and returns the flags that give the server further ones.
ListenerFlags = Callable[[str], Sequence[str]]
# Takes the description of a condition and the condition, and fails the test if the condition doesn't come to hold.
WaitUntil = Callable[[str, Callable[[], object]], object]


class Server(Protocol):
    name: str
    kafka_address: str

    def start(self) -> None: ...
    def kill(self) -> None: ...
    def is_ready(self) -> bool: ...
    def output(self) -> str: ...


class Cluster[S: Server]:
    """Servers that have been started, and librdkafka's view of them."""

    def __init__(self, servers: Sequence[S], wait_until: WaitUntil, login: dict[str, str] | None = None) -> None:
        self.servers = servers
        self.wait_until = wait_until
        self.bootstrap = ",".join(server.kafka_address for server in servers)
        # What this test's own clients connect with.
        connection = {"bootstrap.servers": self.bootstrap, "reconnect.backoff.max.ms": "1000", "log_level": "0"}
        self.client_config = (login or {}) | connection

    @functools.cached_property
    def admin(self) -> AdminClient:
        return AdminClient(self.client_config)

    def kill(self) -> None:
        for server in self.servers:
            server.kill()

    def output(self) -> str:
        return "".join(server.output() for server in self.servers)

    def create_topic(self, name: str, config: dict[str, str] | None = None, partitions: int = 3, replicas: int = -1) -> None:
        self.admin.create_topics([NewTopic(name, partitions, replicas, config=config or {})])[name].result(DEADLINE_SECONDS)
        self.wait_until(f"{name} exists", lambda: name in self.topics())

    def topics(self) -> dict[str, TopicMetadata]:
        """Empty if the request went to a killed server."""
        try:
            return self.admin.list_topics(timeout=3).topics
        except KafkaException:
            return {}

    def topic_config(self, topic: str, key: str) -> str:
        resource = ConfigResource("topic", topic)
        return self.admin.describe_configs([resource])[resource].result(DEADLINE_SECONDS)[key].value

    def partitions(self, topic: str) -> list[PartitionMetadata]:
        """Empty only if the topic doesn't exist. A new client asks, because a new client has no connection to a killed server."""
        described = AdminClient(self.client_config).list_topics(timeout=DEADLINE_SECONDS).topics.get(topic)
        return [partition for _, partition in sorted(described.partitions.items())] if described else []

    def is_in_sync(self) -> bool:
        """Whether all servers are ready and registered, and each partition has a leader and all its replicas in the ISR."""
        if not all(server.is_ready() for server in self.servers):
            return False
        try:
            metadata = self.admin.list_topics(timeout=3)
        except KafkaException:
            return False

        partitions = [partition for topic in metadata.topics.values() for partition in topic.partitions.values()]
        are_complete = all(partition.leader >= 0 and len(partition.isrs) == len(partition.replicas) for partition in partitions)
        return len(metadata.brokers) == len(self.servers) and are_complete

    def await_in_sync(self) -> None:
        self.wait_until("all servers are in sync", self.is_in_sync)

    def lacks_a_broker(self) -> bool:
        try:
            return len(self.admin.list_topics(timeout=3).brokers) < len(self.servers)
        except KafkaException:
            return False

    def fail_over(self, await_progress: Callable[[], None]) -> None:
        """Kills each server in turn, and so every leader and coordinator. The application must progress without it."""
        for server in self.servers:
            server.kill()
            self.wait_until(f"{server.name} is killed and unregistered", self.lacks_a_broker)
            await_progress()

            server.start()
            self.await_in_sync()

        await_progress()
        for server in self.servers:
            assert " panicked at " not in server.output(), f"{server.name} has panicked"


class LoopbackServer:
    def __init__(
        self,
        machine: Machine,
        name: str,
        broker_id: int,
        peer_address: str,
        flags: list[str],
        listener_flags: ListenerFlags,
        binary: Path,
    ) -> None:
        self.machine = machine
        self.binary = binary
        self.name = name
        self.broker_id = broker_id
        self.data_directory = machine.directory / name
        self.kafka_address = machine.free_address()
        self.zookeeper_address = machine.free_address()
        self.http_address = machine.free_address()

        options = {
            "--data-dir": self.data_directory,
            "--broker-id": broker_id,
            "--listen": self.kafka_address,
            "--coordinator-listen": self.zookeeper_address,
            "--http-listen": self.http_address,
            "--peer-listen": peer_address,
            "--bulk-listen": machine.free_address(),
        }
        flags = [*flags, *listener_flags(self.kafka_address)]
        self.process = machine.start(name, [binary, "serve", *(f"{flag}={value}" for flag, value in options.items()), *flags])

    def start(self) -> None:
        self.process.start()

    def kill(self) -> None:
        self.process.kill()

    def is_ready(self) -> bool:
        return http(self.http_address, "/readyz")[0] == 200

    def output(self) -> str:
        return self.process.output()

    def create_user(self, name: str, *flags: str) -> None:
        """Writes the user's client config into the machine's directory."""
        self.machine.run(
            [self.binary, "user", "create", name, *flags, "--data-dir", self.data_directory, "-b", self.kafka_address]
        )


type LoopbackCluster = Cluster[LoopbackServer]


def start_cluster(
    machine: Machine,
    name: str = "server",
    size: int = 3,
    is_secure: bool = False,
    flags: Sequence[str] = (),
    listener_flags: ListenerFlags = lambda _: (),
    binary: Path = BINARY,
) -> LoopbackCluster:
    """Starts servers on loopback ports, with their defaults unless `flags` differ, and waits until they serve."""
    peer_addresses = [machine.free_address() for _ in range(size)]
    flags = ["--servers", ",".join(peer_addresses), *flags]
    if is_secure:
        flags.append("--secure")

    servers = [
        LoopbackServer(machine, f"{name}{broker_id}", broker_id, address, flags, listener_flags, binary)
        for broker_id, address in enumerate(peer_addresses, start=1)
    ]
    machine.wait_until(f"{name}1 to {name}{size} are ready", lambda: all(server.is_ready() for server in servers))

    login = None
    if is_secure:
        servers[0].create_user(f"{name}-tester", "--admin", "--for", "librdkafka")
        lines = (machine.directory / f"{name}-tester.conf").read_text().splitlines()
        login = dict(line.split("=", 1) for line in lines if line and not line.startswith("#"))

    cluster = Cluster(servers, machine.wait_until, login)
    cluster.await_in_sync()
    return cluster
