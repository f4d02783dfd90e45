"""A hundred older consumers read a backlog at once, which expands to far more than the server's memory."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from brokers import create_topic
from cluster import start_cluster
from confluent_kafka import Producer
from machine import DEADLINE_SECONDS, Machine
from wire import Connection, fetch_body, request, whole_messages

CONSUMERS = 100
PARTITIONS = 4
RECORDS = 500
RECORD_BYTES = 10_000
MEMORY_LIMIT = 256 << 20


def consume(address: str, version: int) -> None:
    """Asks for everything in each request."""
    offsets = dict.fromkeys(range(PARTITIONS), 0)
    with closing(Connection(address)) as connection:
        while any(offset < RECORDS for offset in offsets.values()):
            response = connection.call("Fetch", version, **fetch_body("backlog", offsets, 1 << 30, 500))
            for partition in (partition for topic in response["Responses"] for partition in topic["Partitions"]):
                assert partition["ErrorCode"] == 0, partition
                for offset, _ in whole_messages(partition["Records"]):
                    assert offset == offsets[partition["PartitionIndex"]], "records come in order, without a gap"
                    offsets[partition["PartitionIndex"]] += 1


def run(machine: Machine) -> None:
    # The budget that a server takes under that limit.
    cluster = start_cluster(machine, size=1, flags=[f"--set=queued.max.request.bytes={MEMORY_LIMIT // 8}"])
    create_topic(machine, cluster.bootstrap, "backlog", PARTITIONS)
    for partition, codec in enumerate(["none", "snappy", "lz4", "zstd"]):
        producer = Producer(cluster.client_config | {"compression.type": codec, "linger.ms": 100})
        for _ in range(RECORDS):
            producer.produce("backlog", bytes(RECORD_BYTES), partition=partition)
        assert producer.flush(DEADLINE_SECONDS) == 0

    # These never read their responses, and must not stop the others.
    stalled = [Connection(cluster.bootstrap) for _ in range(20)]
    for connection in stalled:
        connection.socket.sendall(request("Fetch", 2, fetch_body("backlog", {0: 0}, 1 << 30)) * 20)
    with ThreadPoolExecutor(CONSUMERS) as threads:
        list(threads.map(lambda number: consume(cluster.bootstrap, number % 4), range(CONSUMERS)))

    status = Path(f"/proc/{cluster.servers[0].process.child.pid}/status").read_text()
    peak = int(re.search(r"VmHWM:\s*(\d+) kB", status)[1]) << 10
    print(f"{CONSUMERS} consumers have read {PARTITIONS * RECORDS * RECORD_BYTES >> 20} MiB each; the peak was {peak >> 20} MiB")
    assert peak < MEMORY_LIMIT
