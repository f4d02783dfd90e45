#!/usr/bin/env python3
"""A killed server with two log directories, a volume for its journals, and a config of the cluster.

usage: disks.py LOGGOS --write RELEASE_DIR   once, with that release's binary
       disks.py LOGGOS RELEASE_DIR           exit 0 if all is there at two starts, and after further writes and a kill
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

import server
from confluent_kafka import Producer

LOGGOS, RELEASE = str(Path(sys.argv[1]).resolve()), Path(sys.argv[-1]).resolve()
ARCHIVE, EXPECTED = RELEASE / "disks.tar.zst", RELEASE / "disks.json"
TOPIC = "orders"
PARTITIONS = 6
RECORDS_PER_PARTITION = 100
TIMEOUT_SECONDS = 60


def start(root: Path) -> server.Server:
    flags = ["--log-dirs", f"{root}/a,{root}/b", "--journal-dir", f"{root}/journal"]
    return server.start(LOGGOS, str(root / "data"), flags=flags)


def kill(broker: server.Server) -> None:
    broker.proc.kill()
    broker.proc.wait()


def tool(broker: server.Server, *words: str) -> None:
    subprocess.run([LOGGOS, *words, "--bootstrap", broker.kafka], stdout=subprocess.DEVNULL, check=True)


def produce(broker: server.Server, first: int) -> None:
    producer = Producer({"bootstrap.servers": broker.kafka, "batch.num.messages": 20})
    for number in range(first, first + PARTITIONS * RECORDS_PER_PARTITION):
        producer.produce(TOPIC, b"order %d" % number, partition=number % PARTITIONS)
    assert producer.flush(TIMEOUT_SECONDS) == 0


def read(broker: server.Server) -> list[list[int | str]]:
    """The first offset, the end offset and the digest of each partition."""
    partitions: list[list[int | str]] = server.read_topics(broker.kafka)[TOPIC]
    return partitions


def placement(root: Path) -> list[Path]:
    return sorted(root.glob(f"[ab]/{TOPIC}-*"))


def same(what: str, expected: object, found: object) -> None:
    assert found == expected, f"{what}: expected {expected}, found {found}"


def write(root: Path) -> None:
    broker = start(root)
    # The topic inherits this. Without it, the records would expire a week after the release.
    tool(broker, "config", "set", "log.retention.ms=-1")
    tool(broker, "topic", "create", TOPIC, "--partitions", str(PARTITIONS))
    produce(broker, 0)
    broker.stop()

    # These records are still in the journals at the kill.
    broker = start(root)
    produce(broker, PARTITIONS * RECORDS_PER_PARTITION)
    expected = read(broker)
    kill(broker)

    tar = ["tar", "--sort=name", "--use-compress-program=zstd -19 -T1", "-cf", str(ARCHIVE), "-C", str(root)]
    subprocess.run([*tar, "data", "a", "b", "journal"], check=True)
    EXPECTED.write_text(json.dumps(expected, indent=1))


def check(root: Path) -> None:
    subprocess.run(["tar", "--use-compress-program=zstd", "-xf", str(ARCHIVE), "-C", str(root)], check=True)
    expected = json.loads(EXPECTED.read_text())
    replicas = placement(root)
    same("the log directories with replicas", {"a", "b"}, {replica.parent.name for replica in replicas})

    broker = start(root)
    same("the records", expected, read(broker))
    same("the inherited retention", "-1", server.read_configs(broker.kafka)[TOPIC].get("retention.ms"))
    broker.stop()

    # This start reads what the first one has written.
    broker = start(root)
    same("the records at the second start", expected, read(broker))
    produce(broker, 0)
    written = read(broker)
    same("the ends after more records", [end + RECORDS_PER_PARTITION for _, end, _ in expected], [end for _, end, _ in written])
    kill(broker)

    broker = start(root)
    same("the records after a kill", written, read(broker))
    broker.stop()
    same("the replicas' directories", replicas, placement(root))


def main() -> None:
    with tempfile.TemporaryDirectory() as root:
        if sys.argv[2] == "--write":
            write(Path(root))
        else:
            check(Path(root))


if __name__ == "__main__":
    main()
