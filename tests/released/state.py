"""What the scripts of single states share: their command line, their archive, and the commands and clients that they run.

Such a script `NAME.py` has the archive `NAME.tar.zst`, and takes these arguments:

    LOGGOS --write RELEASE_DIR   once, with that release's binary
    LOGGOS RELEASE_DIR           exit 0 if the state opens whole, and work goes on from it
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import server
from confluent_kafka import ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

LOGGOS, RELEASE = str(Path(sys.argv[1]).resolve()), Path(sys.argv[-1]).resolve()
ARCHIVE = RELEASE / f"{Path(sys.argv[0]).stem}.tar.zst"
TIMEOUT_SECONDS = 60
CENTURY_MINUTES = 100 * 365 * 24 * 60


def main(write: Callable[[], None], check: Callable[[], None]) -> None:
    """Runs one of the two in a new working directory, so that a state needs only relative paths."""
    # After a failure the servers still write, and the cleanup's error would bury the failure's.
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as root:
        os.chdir(root)
        if sys.argv[2] == "--write":
            write()
        else:
            subprocess.run(["tar", "--use-compress-program=zstd", "-xf", ARCHIVE], check=True)
            check()


def pack(*paths: str) -> None:
    tar = ["tar", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--use-compress-program=zstd -19 -T1"]
    subprocess.run([*tar, "-cf", ARCHIVE, *paths], check=True)


def same(what: str, expected: object, found: object) -> None:
    assert found == expected, f"{what}: expected {str(expected)[:1000]}, found {str(found)[:1000]}"


def eventually(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not holds():
        assert time.monotonic() < deadline, f"timed out until {what}"
        time.sleep(0.05)


def run(*words: str) -> str:
    """The output of a command of Loggos, which must succeed."""
    done = subprocess.run([LOGGOS, *words], capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
    assert done.returncode == 0, f"{words} exited with {done.returncode}: {done.stderr}"
    return done.stdout


def tool(broker: server.Server, *words: str) -> str:
    return run(*words, "--bootstrap", broker.kafka)


def keep_for_ever(broker: server.Server) -> None:
    """Without this, records and committed offsets would expire a week after the release."""
    tool(broker, "config", "set", "log.retention.ms=-1", f"offsets.retention.minutes={CENTURY_MINUTES}")


def send(producer: Producer, topic: str, partitions: int, numbers: Iterable[int]) -> None:
    """Writes each number as a value, to the partitions in turn."""
    for number in numbers:
        producer.produce(topic, b"%d" % number, partition=number % partitions)
    assert producer.flush(TIMEOUT_SECONDS) == 0


def produce(broker: server.Server, topic: str, partitions: int, numbers: Iterable[int]) -> None:
    send(Producer({"bootstrap.servers": broker.kafka, "enable.idempotence": True}), topic, partitions, numbers)


def transact(broker: server.Server, topic: str, partitions: int, numbers: Iterable[int]) -> Producer:
    """Writes the numbers in a transaction, which the caller may end."""
    producer = Producer({"bootstrap.servers": broker.kafka, "transactional.id": "writer"})
    producer.init_transactions(TIMEOUT_SECONDS)
    producer.begin_transaction()
    send(producer, topic, partitions, numbers)
    return producer


def commit(broker: server.Server, group: str, topic: str, offsets: list[int]) -> None:
    admin = AdminClient({"bootstrap.servers": broker.kafka})
    positions = [TopicPartition(topic, partition, offset) for partition, offset in enumerate(offsets)]
    admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(group, positions)])[group].result(TIMEOUT_SECONDS)


def committed(broker: server.Server, group: str) -> list[int]:
    """The offsets of a group that reads one topic, by partition."""
    admin = AdminClient({"bootstrap.servers": broker.kafka})
    found = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result(TIMEOUT_SECONDS)
    return [position.offset for position in sorted(found.topic_partitions, key=lambda position: position.partition)]
