#!/usr/bin/env python3
"""Three stopped servers. See state.py for the usage.

The third lacks the last records, commits and nodes, and a transaction is open. None is killed, because a cluster takes
the copy of a killed server for an outdated backup, and elects none of its replicas.
"""

import json
from pathlib import Path

import server
import state
from confluent_kafka.admin import AdminClient
from kazoo.client import KazooClient
from state import same

TOPIC = "orders"
PARTITIONS = 3
SERVERS = ("a", "b", "c")
# The servers store their addresses, and may dial them at a later start. No other test listens on this host.
STORED_HOST = "127.80.0.1"
OFFSETS = [70, 80, 90]

REPLICATED, COMMITTED, ABORTED = range(300), range(300, 330), range(330, 360)
MISSED, OPEN = range(360, 600), range(600, 630)
RESUMED, AFTER_A_STOP = range(630, 660), range(660, 900)


def start(host: str, session_ms: int) -> list[server.Server]:
    """Each start has other ports, which the servers take from the new `--servers`."""
    peers = [f"{host}:{server.free_port()}" for _ in SERVERS]
    flags = ["--servers", ",".join(peers)]
    spawned = [
        server.spawn(state.LOGGOS, data, peer, flags=flags, session_ms=session_ms)
        for data, peer in zip(SERVERS, peers, strict=True)
    ]
    return [server.await_ready(broker) for broker in spawned]


def await_in_sync(broker: server.Server, replicas: int) -> None:
    admin = AdminClient({"bootstrap.servers": broker.kafka})

    def is_in_sync() -> bool:
        partitions = admin.list_topics(TOPIC, state.TIMEOUT_SECONDS).topics[TOPIC].partitions.values()
        return [len(partition.isrs) for partition in partitions] == [replicas] * PARTITIONS

    state.eventually(f"{replicas} replicas are in sync", is_in_sync)


def connect(broker: server.Server) -> KazooClient:
    tree = KazooClient(hosts=broker.zk)
    tree.start(state.TIMEOUT_SECONDS)
    return tree


def create_node(broker: server.Server, name: str) -> None:
    tree = connect(broker)
    tree.create(f"/app/{name}", makepath=True)
    tree.stop()


def nodes(broker: server.Server) -> list[str]:
    tree = connect(broker)
    tree.sync("/app")
    names = tree.get_children("/app")
    tree.stop()
    return sorted(names)


def numbers(broker: server.Server) -> list[list[int]]:
    """The committed records of each partition, in their order."""
    lines = state.tool(broker, "consume", TOPIC, "--stop-at-end", "--read-committed", "--json").splitlines()
    records = [json.loads(line) for line in lines]
    return [[int(record["value"]) for record in records if record["partition"] == number] for number in range(PARTITIONS)]


def by_partition(*ranges: range) -> list[list[int]]:
    return [[number for part in ranges for number in part if number % PARTITIONS == index] for index in range(PARTITIONS)]


def logs(data: str) -> list[bytes]:
    """Each partition's segments are joined, because replicas may roll them at different offsets."""
    directories = [Path(data, "broker", f"{TOPIC}-{number}") for number in range(PARTITIONS)]
    return [b"".join(file.read_bytes() for file in sorted(directory.glob("*.log"))) for directory in directories]


def write() -> None:
    # The last server stops without a quorum, so each check waits until its session has expired.
    a, b, c = start(STORED_HOST, session_ms=2000)
    state.keep_for_ever(a)
    state.tool(a, "topic", "create", TOPIC, "--partitions", str(PARTITIONS))
    await_in_sync(a, 3)
    state.produce(a, TOPIC, PARTITIONS, REPLICATED)
    state.transact(a, TOPIC, PARTITIONS, COMMITTED).commit_transaction(state.TIMEOUT_SECONDS)
    state.transact(a, TOPIC, PARTITIONS, ABORTED).abort_transaction(state.TIMEOUT_SECONDS)
    state.commit(a, "billing", TOPIC, [1, 2, 3])
    create_node(a, "replicated")

    c.stop()
    await_in_sync(a, 2)
    state.produce(a, TOPIC, PARTITIONS, MISSED)
    state.commit(a, "billing", TOPIC, OFFSETS)
    create_node(a, "missed")
    state.transact(a, TOPIC, PARTITIONS, OPEN)

    a.stop()
    b.stop()
    state.pack(*SERVERS)


def check() -> None:
    a, b, c = start("127.0.0.1", session_ms=10_000)
    await_in_sync(a, 3)
    same("the records", by_partition(REPLICATED, COMMITTED, MISSED), numbers(c))
    same("the committed offsets", OFFSETS, state.committed(c, "billing"))
    same("the nodes", ["missed", "replicated"], nodes(c))

    # The producer's successor aborts the open transaction, unless that has timed out already.
    state.transact(a, TOPIC, PARTITIONS, RESUMED).commit_transaction(state.TIMEOUT_SECONDS)

    # Each write now needs the server that was behind: as a voter, and as an in-sync replica.
    a.stop()
    state.produce(c, TOPIC, PARTITIONS, AFTER_A_STOP)
    create_node(c, "new")
    same("the records after a stop", by_partition(REPLICATED, COMMITTED, MISSED, RESUMED, AFTER_A_STOP), numbers(c))
    same("the nodes after a stop", ["missed", "new", "replicated"], nodes(b))

    assert all(logs("b")), "a partition has no segment"
    state.eventually("the replica that was behind has the same logs", lambda: logs("b") == logs("c"))
    same("what was set aside", [], [*Path().glob("*/*/aside/*"), *Path().glob("*/broker/stray/*")])

    # Without a quorum, the last server's stop would wait for its session to end.
    b.stop()
    c.proc.kill()
    c.proc.wait()


if __name__ == "__main__":
    state.main(write, check)
