"""Services that turn the automatic commits off."""

import collections
import time

from application import Application
from confluent_kafka import Consumer, Message, TopicPartition
from consumers import FROM_EARLIEST, KIP_848, MANUAL_COMMITS, Member, positions_after
from deployment import ClientConfig, Deployment
from feed import Feed

SINK_COMMIT_SECONDS = 5
# After a restart in a pause, the lag of a consumer that seeks is false for this long (decision 0085).
SINK_POLL_INTERVAL = {"max.poll.interval.ms": 60_000}


class Sink(Member):
    """Keeps its positions in its own database, and seeks to them. It commits them while it is idle, only to show its lag."""

    def __init__(self, deployment: Deployment, config: ClientConfig, topic: str) -> None:
        self.positions = {0: 0, 1: 0, 2: 0}
        self.busy_at = time.monotonic()
        super().__init__(deployment, config | MANUAL_COMMITS | SINK_POLL_INTERVAL, topic)

    def begin(self) -> None:
        self.consumer.subscribe([self.topic], on_assign=self.seek)

    def seek(self, consumer: Consumer, assigned: list[TopicPartition]) -> None:
        consumer.assign([TopicPartition(self.topic, one.partition, self.positions[one.partition]) for one in assigned])
        self.busy_at = time.monotonic()

    def after_poll(self, records: list[Message]) -> None:
        if records:
            self.positions |= positions_after(records)
            self.busy_at = time.monotonic()
        elif self.consumer.assignment() and time.monotonic() - self.busy_at > SINK_COMMIT_SECONDS:
            self.commit(self.positions)
            self.busy_at = time.monotonic()


class SeekingSink(Application):
    """The sink is paused while the servers restart. It then reads a backlog, and its topic stays quiet."""

    def __init__(self, deployment: Deployment) -> None:
        deployment.create_topic("stock")
        config = deployment.create_owner("stock")
        self.deployment = deployment
        self.feed = Feed(deployment, config, "stock")
        self.feed.write_backlog()

        self.sink = Sink(deployment, config | {"group.id": "stock"}, self.feed.topic)
        self.feed.await_delivery(self.sink)

    def before_restarts(self) -> None:
        self.deployment.loggos("group", "pause", "stock")

    def after_restarts(self) -> None:
        self.feed.write_backlog(hours_ago=1)
        self.deployment.loggos("group", "resume", "stock")
        self.feed.await_delivery(self.sink)

    def finish(self) -> None:
        self.feed.finish([self.sink])


class NeverCommits(Application):
    """A cache is invalidated by new records only, so its consumer begins at the end at each start, and never commits."""

    def __init__(self, deployment: Deployment) -> None:
        deployment.create_topic("evictions")
        config = deployment.create_owner("evictions")
        self.feed = Feed(deployment, config, "evictions")
        self.feed.write_backlog(hours_ago=30)

        self.member = Member(deployment, config | MANUAL_COMMITS | {"group.id": "evictions"}, self.feed.topic)
        self.feed.start(self.member)

    def finish(self) -> None:
        self.feed.finish([self.member])


class Dispatcher(Member):
    """Hands records to a worker, and commits what that has finished, even in partitions that have been revoked meanwhile."""

    def __init__(self, deployment: Deployment, config: ClientConfig, topic: str) -> None:
        self.waiting: collections.deque[Message] = collections.deque()
        self.finished: collections.deque[Message] = collections.deque()
        super().__init__(deployment, config | MANUAL_COMMITS, topic)
        deployment.repeat(self.work, pause_seconds=0.3)

    def handle(self, record: Message) -> None:
        self.waiting.append(record)

    def work(self) -> None:
        if self.waiting:
            record = self.waiting.popleft()
            self.received.add(int(record.value()))
            self.finished.append(record)

    def after_poll(self, records: list[Message]) -> None:
        finished = [self.finished.popleft() for _ in range(len(self.finished))]
        if finished:
            self.commit(positions_after(finished))


class WorkerPool(Application):
    """Two dispatchers share a topic under KIP-848."""

    def __init__(self, deployment: Deployment) -> None:
        deployment.create_topic("thumbnails")
        config = deployment.create_owner("thumbnails")
        self.feed = Feed(deployment, config, "thumbnails")

        config = config | KIP_848 | FROM_EARLIEST | {"group.id": "thumbnails"}
        self.dispatchers = [Dispatcher(deployment, config, self.feed.topic) for _ in range(2)]
        self.feed.start(*self.dispatchers)

    def finish(self) -> None:
        self.feed.finish(self.dispatchers)
