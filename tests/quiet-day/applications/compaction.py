"""A compacted topic."""

from application import Application
from consumers import FROM_EARLIEST, Member
from deployment import Deployment
from feed import KEYS, Feed


class Profiles(Application):
    """A few keys are overwritten all day, while a group follows them. Segments roll each minute, so that compaction has work."""

    def __init__(self, deployment: Deployment) -> None:
        deployment.create_topic("profiles", "--config", "cleanup.policy=compact", "--config", "segment.ms=60000", partitions=1)
        self.deployment = deployment
        config = deployment.create_owner("profiles")
        self.feed = Feed(deployment, config, "profiles", partitions=[0])

        self.follower = Member(deployment, config | FROM_EARLIEST | {"group.id": "profiles"}, self.feed.topic)
        self.feed.start(self.follower)

    def finish(self) -> None:
        self.feed.finish([self.follower])

        kept = {int(line) for line in self.deployment.loggos("consume", "profiles", "--stop-at-end").split()}
        newest = set(range(self.feed.count - KEYS, self.feed.count))
        assert newest <= kept, f"the newest values of some keys are missing: {newest - kept}"
        assert len(kept) < self.feed.count, "compaction has removed nothing"
