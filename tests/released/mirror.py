#!/usr/bin/env python3
"""A mirror's source, and its target, which has the mirror's state and lacks the last records. See state.py for the usage."""

import server
import state
from state import same

TOPIC = "orders"
PARTITIONS = 2
COPIED_OFFSETS, RESET_OFFSETS = [50, 60], [10, 20]


def start() -> tuple[server.Server, server.Server]:
    return server.start(state.LOGGOS, "source"), server.start(state.LOGGOS, "target")


def mirror(source: server.Server, target: server.Server) -> None:
    state.run("mirror", "--from", source.kafka, "--to", target.kafka, "--topics", TOPIC, "--groups", "billing", "--once")


def write() -> None:
    source, target = start()
    state.keep_for_ever(source)
    state.keep_for_ever(target)
    state.tool(source, "topic", "create", TOPIC, "--partitions", str(PARTITIONS), "-c", "max.message.bytes=2000000")

    # The aborted records leave a gap in the copy's offsets.
    state.produce(source, TOPIC, PARTITIONS, range(200))
    state.transact(source, TOPIC, PARTITIONS, range(200, 220)).abort_transaction(state.TIMEOUT_SECONDS)
    state.produce(source, TOPIC, PARTITIONS, range(220, 230))
    state.commit(source, "billing", TOPIC, COPIED_OFFSETS)
    mirror(source, target)

    state.produce(source, TOPIC, PARTITIONS, range(230, 300))
    source.stop()
    target.stop()
    state.pack("source", "target")


def check() -> None:
    source, target = start()
    same("the copied offsets", COPIED_OFFSETS, state.committed(target, "billing"))

    # Only the mirror's stored state tells these changes from ones on the target, which it would keep.
    state.commit(source, "billing", TOPIC, RESET_OFFSETS)
    state.tool(source, "topic", "alter", TOPIC, "-c", "max.message.bytes=3000000")
    state.produce(source, TOPIC, PARTITIONS, range(300, 400))
    mirror(source, target)

    copied = state.tool(target, "consume", TOPIC, "--stop-at-end").split()
    same("the copy's values", [*range(200), *range(220, 400)], sorted(map(int, copied)))
    same("the copy's offsets and digests", server.read_topics(source.kafka)[TOPIC], server.read_topics(target.kafka)[TOPIC])
    same("the offsets after a reset", RESET_OFFSETS, state.committed(target, "billing"))

    configs = server.read_configs(target.kafka)[TOPIC]
    same("the followed config", "3000000", configs["max.message.bytes"])
    same("the config that keeps other producers out", "given", configs["loggos.append.offsets"])
    source.stop()
    target.stop()


if __name__ == "__main__":
    state.main(write, check)
