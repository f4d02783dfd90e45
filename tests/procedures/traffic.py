"""Real clients that write all the time: librdkafka's records, and kazoo's nodes under a lock."""

import itertools
import logging
import re
import threading
import time
import uuid

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from hosts import eventually
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException, NodeExistsError
from kazoo.handlers.threading import KazooTimeoutError

TOPIC = "orders"
PARTITIONS = 3
logging.disable()


class Traffic:
    def __init__(self, network, first, is_secure=False):
        self.network = network
        self.kafka = {"log_level": 0}
        self.zookeeper = {}
        if is_secure:
            self.create_users(first)

        self.records = []
        self.nodes = []
        # The spans of time in which a client has certainly held the lock.
        self.holds = []
        self.is_running = True
        self.producer = self.start(self.produce)
        self.contenders = {}
        self.await_progress()

    def create_users(self, host):
        root = self.network.root
        host.must(f"(cd {root} && loggos user create shop --admin --for librdkafka --data-dir {host.data})")
        settings = (root / "shop.conf").read_text()
        self.kafka.update(re.findall(r"^([a-z.]+)=(.*)$", settings, re.M))

        host.must(f"(cd {root} && loggos registry user create app --path /app --certificate --data-dir {host.data})")
        own = f"{root}/app-registry/client.pem"
        self.zookeeper = {"use_ssl": True, "ca": f"{root}/app-registry/ca.pem", "certfile": own, "keyfile": own}

    def start(self, work, *arguments):
        thread = threading.Thread(target=work, args=arguments, daemon=True)
        thread.start()
        return thread

    def kafka_config(self):
        return {**self.kafka, "bootstrap.servers": ",".join(host.address for host in list(self.network.hosts.values()))}

    def produce(self):
        def delivered(error, record):
            if error is None:
                self.records.append(record.value())

        # A machine that vanishes closes no connection.
        timeouts = {"socket.timeout.ms": 5000, "socket.connection.setup.timeout.ms": 3000, "reconnect.backoff.max.ms": 1000}
        producer = Producer({**self.kafka_config(), **timeouts, "enable.idempotence": True})
        for number in itertools.takewhile(lambda _: self.is_running, itertools.count()):
            producer.produce(TOPIC, str(number), partition=number % PARTITIONS, on_delivery=delivered)
            producer.poll(0)
            time.sleep(0.03)
        producer.flush(30)

    def contend(self, host):
        """This client knows one server, so it would find a second ensemble there."""
        while self.is_running:
            client = KazooClient(host.address, timeout=4, **self.zookeeper)
            try:
                client.start(3)
                client.ensure_path_async("/app/written").get(timeout=5)
                while self.is_running:
                    self.write_under_lock(client)
                    time.sleep(0.15)
            except (KazooException, KazooTimeoutError):
                time.sleep(0.1)
            client.stop()
            client.close()

    def write_under_lock(self, client):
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

    def await_progress(self):
        for host in self.network.hosts.values():
            if host not in self.contenders:
                self.contenders[host] = self.start(self.contend, host)

        nodes = len(self.nodes)
        records = len(self.records)
        eventually("the ensemble takes a write", lambda: len(self.nodes) > nodes)
        written = lambda: {int(value) % PARTITIONS for value in self.records[records:]}  # noqa: E731
        eventually("every partition takes a record", lambda: len(written()) == PARTITIONS)

    def check(self, host, excused=()):
        """Ends the traffic, and reads back all that was acknowledged, except the nodes in `excused`."""
        self.await_progress()
        assert all(thread.is_alive() for thread in self.contenders.values())
        self.is_running = False
        self.producer.join()

        for (_, ended), (began, _) in itertools.pairwise(sorted(self.holds)):
            assert ended < began, "two clients have held the lock at once"

        acknowledged = set(self.nodes) - set(excused)
        client = KazooClient(host.address, **self.zookeeper)
        client.start(60)
        client.retry(client.sync, "/app")
        lost = acknowledged - set(client.retry(client.get_children, "/app/written"))
        assert not lost, f"{len(lost)} nodes are lost"

        consumer = Consumer({**self.kafka_config(), "group.id": "check", "enable.auto.commit": False})
        consumer.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        read = []

        def has_read_all():
            read.extend(record.value() for record in consumer.consume(100_000, 0.5) if not record.error())
            return set(read) >= set(self.records)

        eventually("every acknowledged record is read", has_read_all)
        assert len(read) == len(set(read)), "a record is there twice"
        print(f"{len(self.records)} records and {len(acknowledged)} nodes were acknowledged, and none is lost")
