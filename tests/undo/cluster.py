"""Three servers on loopback ports that share a directory store, and librdkafka as their client."""

import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, PartitionMetadata

sys.path.append(str(Path(__file__).resolve().parents[1] / "harness"))
from ports import free_port  # noqa: E402

DEADLINE_SECONDS = 120
OPTIONS = [
    *("--threads", "1", "--session-timeout-ms", "4000", "--lease-ms", "1500", "--heartbeat-ms", "300"),
    *("--set", "log.retention.check.interval.ms=500", "--set", "loggos.journal.bytes=16777216"),
]


class Fault(Exception):
    """The cluster has broken a promise."""


def eventually(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not holds():
        if time.monotonic() > deadline:
            raise Fault(f"not in {DEADLINE_SECONDS} s: {what}")
        time.sleep(0.5)


@dataclass
class Outcome:
    """How a command has ended."""

    succeeded: bool
    text: str
    seconds: float


class Server:
    def __init__(self, binary: str, folder: Path, broker: int) -> None:
        self.broker = broker
        self.log = folder / f"server{broker}.log"
        self.kafka, self.http, self.peer, coordinator, bulk = (f"127.0.0.1:{free_port()}" for _ in range(5))
        self.command = [
            *(binary, "serve", "--data-dir", str(folder / f"server{broker}"), "--tier", str(folder / "store")),
            *("--broker-id", str(broker), "--listen", self.kafka, "--http-listen", self.http, "--peer-listen", self.peer),
            *("--coordinator-listen", coordinator, "--bulk-listen", bulk, *OPTIONS),
        ]
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env={})

    def stop(self, how: signal.Signals) -> None:
        process = self.process
        self.process = None
        if process:
            process.send_signal(how)
            process.wait(DEADLINE_SECONDS)

    def is_ready(self) -> bool:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with direct.open(f"http://{self.http}/readyz", timeout=5):
                return True
        except OSError:
            return False


class Cluster:
    def __init__(self, binary: str, folder: Path) -> None:
        self.binary = binary
        self.folder = folder
        self.servers = [Server(binary, folder, broker) for broker in (1, 2, 3)]
        for server in self.servers:
            server.command += ["--servers", ",".join(one.peer for one in self.servers)]
        self.settings = {"bootstrap.servers": ",".join(one.kafka for one in self.servers), "log_level": 0}

    def start(self) -> None:
        for server in self.servers:
            server.start()
        eventually("the servers are ready", lambda: all(server.is_ready() for server in self.servers))

    def kill(self) -> None:
        for server in self.servers:
            server.stop(signal.SIGKILL)

    def run(self, *words: str) -> Outcome:
        """Runs a command of `loggos`, and notes it in the file `commands.log`."""
        bootstrap = ",".join(server.kafka for server in self.servers if server.process)
        began = time.monotonic()
        done = subprocess.run(
            [self.binary, *words, "--bootstrap", bootstrap],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env={"HOME": str(self.folder)},
            cwd=self.folder,
            timeout=2 * DEADLINE_SECONDS,
        )

        outcome = Outcome(done.returncode == 0, done.stdout, time.monotonic() - began)
        with (self.folder / "commands.log").open("a") as log:
            log.write(f"{time.strftime('%T')} $ {' '.join(words)} -> {done.returncode}, {outcome.seconds:.1f} s\n{done.stdout}")
        return outcome

    def back_up(self) -> None:
        eventually("a snapshot is exact", lambda: self.run("tier", "snapshot").succeeded)

    def logs(self) -> str:
        return "".join(server.log.read_text(errors="replace") for server in self.servers)

    def partitions(self, topic: str) -> list[PartitionMetadata]:
        """Empty if the topic doesn't exist."""
        described = AdminClient(self.settings).list_topics(timeout=DEADLINE_SECONDS).topics.get(topic)
        return list(described.partitions.values()) if described else []

    def wait_until_in_sync(self) -> None:
        def is_in_sync() -> bool:
            topics = AdminClient(self.settings).list_topics(timeout=DEADLINE_SECONDS).topics.values()
            partitions = [one for topic in topics for one in topic.partitions.values()]
            return all(one.leader > 0 and len(one.isrs) == len(one.replicas) for one in partitions)

        eventually("the servers are ready", lambda: all(server.is_ready() for server in self.servers))
        eventually("all replicas are in sync", is_in_sync)

    def write(self, topic: str, partitions: int, values: list[bytes], age_ms: int) -> None:
        """Spreads the values over the partitions, each with a key of its own."""
        errors: list[KafkaError | None] = []
        producer = Producer({**self.settings, "enable.idempotence": True, "on_delivery": lambda error, _: errors.append(error)})
        producer.list_topics(topic, DEADLINE_SECONDS)

        timestamp = int(time.time() * 1000) - age_ms
        for number, value in enumerate(values):
            producer.produce(topic, value, value, partition=number % partitions, timestamp=timestamp)

        producer.flush(DEADLINE_SECONDS)
        if errors != [None] * len(values):
            raise Fault(f"{topic} has acknowledged {errors.count(None)} of {len(values)} records")

    def read(self, topic: str, partitions: int) -> set[bytes]:
        settings = {"group.id": "judge", "enable.auto.commit": False, "enable.partition.eof": True}
        consumer = Consumer({**self.settings, **settings, "auto.offset.reset": "earliest"})
        consumer.assign([TopicPartition(topic, number, -2) for number in range(partitions)])
        values: set[bytes] = set()
        ended: set[int] = set()

        def take(message: Message) -> None:
            if not message.error():
                values.add(message.value())
            elif message.error().code() == KafkaError._PARTITION_EOF:
                ended.add(message.partition())

        def has_ended() -> bool:
            for message in consumer.consume(100_000, 0.3):
                take(message)
            return len(ended) == partitions

        try:
            eventually(f"{topic} is read to its end", has_ended)
        except KafkaException as error:
            raise Fault(f"{topic} can't be read: {error}") from error
        finally:
            consumer.close()
        return values
