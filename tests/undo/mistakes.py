"""The mistakes that the guides say can be undone, and the verdict on each undo."""

import random
import re
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import client
from client import Fault, Outcome, eventually
from cluster import LoopbackCluster
from traffic import Acknowledged, Traffic

DAY_MS = 86_400_000
# The group that has read some of a topic that is deleted, and is stopped.
READERS = "readers"
# A deletion goes ahead without its snapshot after so long.
SNAPSHOT_SECONDS = 8
# What a command or an undo says of that.
NO_SNAPSHOT = re.compile("No snapshot is known|could not be taken|No snapshot could|could not be backed up")


@dataclass
class Victim:
    """A topic, what it had before the mistake, and the way back."""

    name: str
    partitions: int
    age_ms: int = 0
    # The values that `tier snapshot` has called backed up, and those that were acknowledged after that.
    backed_up: set[bytes] = field(default_factory=set)
    later: set[bytes] = field(default_factory=set)
    # The producer that writes from before the mistake until after its undo.
    traffic: Traffic | None = None
    # What the mistaken commands have printed, and the words of the undo.
    said: str = ""
    undo: list[str] = field(default_factory=list)
    # Whether the command took so long that the guide promises no snapshot.
    was_slow: bool = False
    # Whether a server was killed, whose newest records the snapshot may not have got.
    had_crash: bool = False
    # Whether larger and older topics may have taken its pin.
    may_be_displaced: bool = False
    # Whether the topic itself keeps some of the backed-up records, so that the fork needs only the rest.
    survives: bool = False
    # The committed offsets of `READERS`, by partition, which an undelete must return.
    offsets: dict[int, int] = field(default_factory=dict)


def now() -> str:
    return f"@{int(time.time() * 1000)}"


def printed_undo(text: str, topic: str) -> list[str]:
    """The first command in `text` that brings `topic` back, if there is one."""
    found = re.search(rf'[`"]loggos (topic (?:undelete|fork) {topic}(?: [^`"]*)?)[`"]', text)
    return found[1].split() if found else []


def is_named(record: Acknowledged, topic: str, text: str) -> bool:
    """Whether an undo's `text` lists the record's offset as missing."""
    ranges = re.findall(rf"{topic}-{record.partition}, offsets (\d+)-(\d+)", text)
    open_ends = re.findall(rf"{topic}-{record.partition}, any offsets from (\d+) on", text)
    is_in_range = any(int(first) <= record.offset <= int(last) for first, last in ranges)
    return is_in_range or any(int(first) <= record.offset for first in open_ends)


class Operator:
    def __init__(self, cluster: LoopbackCluster, draw: random.Random, lifetime_seconds: float) -> None:
        """A topic lives for at least `lifetime_seconds` before it is deleted."""
        self.lifetime_seconds = lifetime_seconds
        self.cluster = cluster
        self.draw = draw
        self.producers: list[Traffic] = []

    def stop_producers(self) -> None:
        for traffic in self.producers:
            traffic.stop()

    def prepare(self, name: str, age_ms: int, *options: str) -> Victim:
        """Creates a topic whose records are in parts, in packs, or in no backup yet."""
        victim = Victim(name, self.draw.randint(6, 24), age_ms)
        if self.draw.random() < 0.5:
            options += ("--config", "local.retention.ms=500")

        create = ("topic", "create", name, "--if-not-exists", "--partitions", str(victim.partitions), *options)
        eventually(f"{name} is created", lambda: client.run(self.cluster, *create).succeeded)
        self.write(victim, victim.backed_up)
        client.back_up(self.cluster)
        return victim

    def write(self, victim: Victim, values: set[bytes]) -> None:
        new = [self.draw.randbytes(100) for _ in range(victim.partitions * self.draw.randint(2, 10))]
        client.write(self.cluster, victim.name, victim.partitions, new, victim.age_ms)
        values.update(new)

    @contextmanager
    def changing_leaders(self, victim: Victim) -> Iterator[None]:
        """Restarts a server at some time during the block, or leaves all alone."""
        how = self.draw.choice([None, signal.SIGTERM, signal.SIGKILL])
        if how is None:
            yield
            return

        server = self.draw.choice(self.cluster.servers)
        stop = threading.Timer(self.draw.uniform(0, 0.8), server.process.end, [how])
        victim.had_crash = how == signal.SIGKILL
        stop.start()
        try:
            yield
        finally:
            stop.join()
        server.start()
        self.cluster.await_in_sync()

    def commit(self, victim: Victim, words: list[str], may_repeat: Callable[[Outcome], bool]) -> None:
        """Runs a mistaken command, and again as long as an operator would."""

        def is_done() -> bool:
            outcome = client.run(self.cluster, "topic", *words)
            victim.said += outcome.text
            victim.was_slow |= outcome.seconds >= SNAPSHOT_SECONDS
            return outcome.succeeded or not may_repeat(outcome)

        victim.traffic = Traffic(self.cluster, victim.name, victim.partitions, victim.age_ms)
        self.producers.append(victim.traffic)
        self.write(victim, victim.later)
        victim.later.update(record.value for record in victim.traffic.acknowledged.copy())
        with self.changing_leaders(victim):
            eventually(f"`topic {' '.join(words)}` is done", is_done)
            ended = now()

        # The guide's: the command in a broker's log, or else a fork at the time of the mistake.
        logged = printed_undo(self.cluster.output(), victim.name)
        by_time = ["topic", "fork", victim.name, f"{victim.name}-restored", "--at", ended]
        victim.undo = printed_undo(victim.said, victim.name) or logged or by_time

    def wait_for_loss(self, victim: Victim) -> None:
        eventually(
            f"{victim.name} loses its records",
            lambda: victim.backed_up.isdisjoint(client.read(self.cluster, victim.name, victim.partitions)),
        )

    def delete_topic(self) -> Victim:
        victim = self.prepare("deleted", 0)
        # Each partition has at least two records.
        victim.offsets = {partition: self.draw.randint(0, 2) for partition in range(victim.partitions)}
        client.commit(self.cluster, READERS, victim.name, victim.offsets)
        client.back_up(self.cluster)

        time.sleep(self.lifetime_seconds)
        self.commit(victim, ["delete", victim.name], lambda _: bool(self.cluster.partitions(victim.name)))
        victim.undo = ["topic", "undelete", victim.name]
        return victim

    def delete_records(self) -> Victim:
        def may_repeat(outcome: Outcome) -> bool:
            if "partitions were done" in outcome.text:
                raise Fault(f"`topic delete-records` has ended halfway: {outcome.text}")
            return True

        victim = self.prepare("emptied", 0)
        self.commit(victim, ["delete-records", victim.name, "--before", "end", "--execute"], may_repeat)
        self.wait_for_loss(victim)
        return victim

    def shorten_retention(self) -> Victim:
        victim = self.prepare("shortened", DAY_MS)
        self.commit(victim, ["alter", victim.name, "--config", "retention.ms=1h"], lambda _: True)
        self.wait_for_loss(victim)
        return victim

    def drop_compaction(self) -> Victim:
        victim = self.prepare("table", 30 * DAY_MS, "--config", "cleanup.policy=compact")
        self.commit(victim, ["alter", victim.name, "--delete-config", "cleanup.policy"], lambda _: True)
        self.wait_for_loss(victim)
        return victim

    def elect_uncleanly(self) -> Victim:
        """One replica misses records, the other dies, and the first is elected."""
        cluster = self.cluster
        victim = self.prepare("elected", 0, "--replication-factor", "2", "--config", "min.insync.replicas=1")
        victim.survives = True
        replicas = self.draw.choice(cluster.partitions(victim.name)).replicas
        behind, ahead = (cluster.servers[broker - 1] for broker in replicas)

        behind.process.end(signal.SIGTERM)
        self.write(victim, victim.backed_up)
        client.back_up(cluster)
        ahead.process.end(signal.SIGKILL)
        behind.start()

        elect = ("topic", "elect-leaders", victim.name, "--unclean")
        eventually("the election is possible", lambda: f"leader none -> {behind.broker_id}" in client.run(cluster, *elect).text)
        before = now()

        def is_elected() -> bool:
            outcome = client.run(cluster, *elect, "--execute")
            victim.said += outcome.text
            return outcome.succeeded

        eventually("the election is held", is_elected)
        ahead.start()
        cluster.await_in_sync()

        by_time = ["topic", "fork", victim.name, f"{victim.name}-restored", "--at", before]
        victim.undo = printed_undo(victim.said, victim.name) or by_time
        return victim

    def judge(self, victim: Victim) -> str:
        """Runs the undo, and says how it has kept the guide's promise."""
        undo = f"`{' '.join(victim.undo)}`"
        is_undelete = victim.undo[1] == "undelete"

        # The topic goes on deleting, so what it lacks now must be in the fork, or be named by the undo.
        acknowledged = victim.traffic.acknowledged.copy() if victim.traffic else []
        remaining = set() if is_undelete else client.read(self.cluster, victim.name, victim.partitions)
        outcome = client.run(self.cluster, *victim.undo)

        # Beyond the guide's limits, a command must have said that its snapshot is missing or short.
        is_short = (victim.was_slow or victim.had_crash) and NO_SNAPSHOT.search(victim.said + outcome.text)
        names_only_gaps = "in neither" in outcome.text and not NO_SNAPSHOT.search(outcome.text)
        if not outcome.succeeded and not (is_short or victim.may_be_displaced or names_only_gaps):
            raise Fault(f"{undo} fails within the guide's limits: {outcome.text}")

        if not outcome.succeeded and "was created" not in outcome.text:
            if "topic fork" not in outcome.text and "No kept snapshot" not in outcome.text:
                raise Fault(f"{undo} fails without a way on: {outcome.text}")
            return "says that its snapshot came too late" if is_short else "says that its pin is displaced"

        restored = client.read(self.cluster, victim.name if is_undelete else victim.undo[3], victim.partitions)
        values = restored | remaining if victim.survives else restored
        promised = victim.backed_up if is_short else victim.backed_up | victim.later
        if not promised <= values:
            raise Fault(
                f"{undo} brings back {len(promised & values)} of {len(promised)} records, and says: {outcome.text.splitlines()[-1]}"
            )

        offsets = client.committed(self.cluster, READERS, victim.name, victim.partitions) if is_undelete else {}
        if offsets != victim.offsets:
            raise Fault(f"{undo} returns the offsets {offsets} instead of {victim.offsets}: {outcome.text}")

        # A fork by time is no undo that a command has promised: it only warns of its snapshot's age.
        lost = [record for record in acknowledged if record.value not in restored and record.value not in remaining]
        unnamed = [record for record in lost if outcome.succeeded or not is_named(record, victim.name, outcome.text)]
        if unnamed and (is_undelete or "--exact" in victim.undo):
            raise Fault(f"{undo} doesn't name {len(unnamed)} records that are in neither topic, as {unnamed[0]}: {outcome.text}")

        verdict = f"has all {len(promised)} records" + (" that were backed up, and says so" if is_short else "")
        return verdict + (f", and lacks {len(lost)} of {len(acknowledged)} of a running producer" if acknowledged else "")


MISTAKES = [
    Operator.delete_topic,
    Operator.delete_records,
    Operator.shorten_retention,
    Operator.drop_compaction,
    Operator.elect_uncleanly,
]
