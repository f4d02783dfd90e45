"""Jobs, whose groups have no members for all or most of the day."""

import time

from application import Application
from confluent_kafka import Message
from consumers import FROM_EARLIEST, MANUAL_COMMITS, Job, Member, positions_after
from deployment import ClientConfig, Deployment
from feed import Feed

CHECKPOINT_SECONDS = 10
BATCH_PAUSE_SECONDS = 90


class ShardedJobs(Application):
    """Each job assigns itself one partition, under a group id of its own. They have read all, and the topic is quiet."""

    def __init__(self, deployment: Deployment) -> None:
        deployment.create_topic("shards")
        config = deployment.create_owner("shards")
        self.feed = Feed(deployment, config, "shards")
        self.feed.write_backlog(hours_ago=1)

        self.jobs = [
            Job(deployment, config | FROM_EARLIEST | {"group.id": f"shards-{partition}"}, "shards", [partition])
            for partition in self.feed.partitions
        ]
        self.feed.await_delivery(*self.jobs)

    def finish(self) -> None:
        self.feed.finish(self.jobs)


class CheckpointingJob(Job):
    """At each checkpoint, commits the partitions in which it has read since the last one."""

    def __init__(self, deployment: Deployment, config: ClientConfig, topic: str) -> None:
        self.uncommitted: dict[int, int] = {}
        self.checkpoint_at = time.monotonic()
        super().__init__(deployment, config | MANUAL_COMMITS, topic, [0, 1, 2])

    def after_poll(self, records: list[Message]) -> None:
        self.uncommitted |= positions_after(records)
        if time.monotonic() - self.checkpoint_at < CHECKPOINT_SECONDS:
            return

        self.checkpoint_at = time.monotonic()
        if self.uncommitted and self.commit(self.uncommitted):
            self.uncommitted = {}


class Checkpoints(Application):
    """Two jobs assign themselves all partitions of old topics, and begin at the end. Only one partition of each topic gets new
    records: in one topic all day, and in the other only at the beginning."""

    def __init__(self, deployment: Deployment) -> None:
        config = deployment.create_owner("clicks")
        self.jobs: dict[Feed, Job] = {}

        for topic in "clicks", "clicks-rare":
            deployment.create_topic(topic)
            feed = Feed(deployment, config, topic, partitions=[0])
            feed.write_backlog(hours_ago=30)
            self.jobs[feed] = CheckpointingJob(deployment, config | {"group.id": topic}, topic)
            feed.start(self.jobs[feed])

            if topic == "clicks-rare":
                feed.stop()

    def finish(self) -> None:
        for feed, job in self.jobs.items():
            feed.stop()
            feed.write_backlog()
            feed.finish([job])


class BatchJob(Application):
    """After each delivery of a batch, a new member reads it, commits as it closes, and leaves."""

    def __init__(self, deployment: Deployment) -> None:
        deployment.create_topic("invoices")
        self.deployment = deployment
        self.config = deployment.create_owner("invoices")
        self.feed = Feed(deployment, self.config, "invoices")

        self.run_once()
        self.loop = deployment.repeat(self.run_once, BATCH_PAUSE_SECONDS)

    def run_once(self) -> None:
        self.feed.first_due = self.feed.count
        self.feed.write_backlog()

        member = Member(self.deployment, self.config | FROM_EARLIEST | {"group.id": "invoices"}, "invoices")
        self.feed.await_delivery(member)
        member.close()

    def finish(self) -> None:
        self.loop.stop()
        self.run_once()
