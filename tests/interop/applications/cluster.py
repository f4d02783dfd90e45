"""Loggos servers on their defaults, and the failover that every application goes through."""

import os
from collections.abc import Callable, Sequence
from pathlib import Path

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic, TopicMetadata
from machine import DEADLINE_SECONDS, TARGET, Machine, http

BINARY = Path(os.environ.get("LOGGOS_BINARY", TARGET / "release/loggos")).resolve()

# Takes the address of a server's first Kafka listener, and returns the flags that give the server further ones.
ListenerFlags = Callable[[str], Sequence[str]]


class Server:
    def __init__(
        self, machine: Machine, name: str, broker_id: int, peer_address: str, flags: list[str], listener_flags: ListenerFlags
    ) -> None:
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
        self.process = machine.start(name, [BINARY, "serve", *(f"{flag}={value}" for flag, value in options.items()), *flags])

    def is_ready(self) -> bool:
        return http(self.http_address, "/readyz")[0] == 200


class Cluster:
    def __init__(
        self,
        machine: Machine,
        name: str = "server",
        size: int = 3,
        is_secure: bool = False,
        flags: Sequence[str] = (),
        listener_flags: ListenerFlags = lambda _: (),
    ) -> None:
        self.machine = machine
        peer_addresses = [machine.free_address() for _ in range(size)]
        flags = ["--servers", ",".join(peer_addresses), *flags]
        if is_secure:
            flags.append("--secure")

        self.servers = [
            Server(machine, f"{name}{broker_id}", broker_id, address, flags, listener_flags)
            for broker_id, address in enumerate(peer_addresses, start=1)
        ]
        self.bootstrap = ",".join(server.kafka_address for server in self.servers)
        # What this test's own clients connect with.
        self.client_config = {"bootstrap.servers": self.bootstrap, "reconnect.backoff.max.ms": "1000", "log_level": "0"}
        machine.wait_until(f"{name}1 to {name}{size} are ready", lambda: all(server.is_ready() for server in self.servers))

        if is_secure:
            self.create_user(f"{name}-tester", "--admin", "--for", "librdkafka")
            lines = (machine.directory / f"{name}-tester.conf").read_text().splitlines()
            login = dict(line.split("=", 1) for line in lines if line and not line.startswith("#"))
            self.client_config = login | self.client_config
        self.admin = AdminClient(self.client_config)
        machine.wait_until("all brokers are registered", lambda: len(self.admin.list_topics(timeout=60).brokers) == size)

    def create_user(self, name: str, *flags: str) -> None:
        """Writes the user's client config into the machine's directory."""
        first = self.servers[0]
        self.machine.run([BINARY, "user", "create", name, *flags, "--data-dir", first.data_directory, "-b", first.kafka_address])

    def create_topic(self, name: str, config: dict[str, str] | None = None) -> None:
        self.admin.create_topics([NewTopic(name, 3, config=config or {})])[name].result(DEADLINE_SECONDS)
        self.machine.wait_until(f"{name} exists", lambda: name in self.topics())

    def topics(self) -> dict[str, TopicMetadata]:
        """Empty if the request went to a killed server."""
        try:
            return self.admin.list_topics(timeout=3).topics
        except KafkaException:
            return {}

    def topic_config(self, topic: str, key: str) -> str:
        resource = ConfigResource("topic", topic)
        return self.admin.describe_configs([resource])[resource].result(DEADLINE_SECONDS)[key].value

    def is_in_sync(self, server: Server) -> bool:
        """Whether the server is ready, and in the ISR of every partition of which it has a replica."""
        try:
            metadata = self.admin.list_topics(timeout=3)
        except KafkaException:
            return False

        partitions = [partition for topic in metadata.topics.values() for partition in topic.partitions.values()]
        own = [partition for partition in partitions if server.broker_id in partition.replicas]
        return server.broker_id in metadata.brokers and all(server.broker_id in partition.isrs for partition in own)

    def is_unregistered(self, server: Server) -> bool:
        try:
            return server.broker_id not in self.admin.list_topics(timeout=3).brokers
        except KafkaException:
            return False

    def fail_over(self, await_progress: Callable[[], None]) -> None:
        """Kills each server in turn, and so every leader and coordinator. The application must progress without it."""
        for server in self.servers:
            server.process.kill()
            self.machine.wait_until(f"{server.name} is killed and unregistered", lambda s=server: self.is_unregistered(s))
            await_progress()

            server.process.start()
            self.machine.wait_until(f"{server.name} is back in sync", lambda s=server: self.is_in_sync(s))

        await_progress()
        for server in self.servers:
            assert " panicked at " not in server.process.output(), f"{server.name} has panicked"
