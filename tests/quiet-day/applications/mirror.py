"""A mirror from another cluster, as in docs/guides/mirror.md."""

import time

from application import Application
from cluster import BINARY, start_cluster
from consumers import FROM_EARLIEST, Member
from deployment import Deployment
from feed import Feed

# The guide asks for five seconds. A busy machine may need more.
OFFSETS_COPIED_SECONDS = 15


class CutOver(Application):
    """A topic and its group are mirrored from an old server all morning and over the restarts. Then the application moves."""

    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.old_server = start_cluster(deployment.machine, "old-server", size=1, is_secure=True).servers[0]
        deployment.create_topic("parcels", on=self.old_server)

        rights = ["--produce", "parcels", "--consume", "parcels", "--group", "parcels"]
        old_config = deployment.create_user("old-parcels", *rights, on=self.old_server)
        self.new_config = deployment.create_user("parcels", *rights)
        deployment.create_user("mirror-reader", "--mirror-from", "parcels", "--group", "parcels", on=self.old_server)
        deployment.create_user("mirror-writer", "--mirror-to", "parcels", "--group", "parcels")

        self.feed = Feed(deployment, old_config, "parcels")
        self.member = Member(deployment, old_config | FROM_EARLIEST | {"group.id": "parcels"}, "parcels")
        self.feed.start(self.member)

        logins = ["--from-config", "mirror-reader.properties", "--to-config", "mirror-writer.properties"]
        self.mirror = deployment.machine.start("mirror", [BINARY, "mirror", *logins, "--groups", "parcels"])
        deployment.wait_until("parcels has a copy", lambda: "parcels" in deployment.cluster.topics())

    def after_restarts(self) -> None:
        self.feed.finish([self.member])
        self.member.close()
        self.deployment.wait_until("the copy of parcels is complete", self.is_copy_complete)
        time.sleep(OFFSETS_COPIED_SECONDS)

        self.deployment.loggos("topic", "alter", "parcels", "--config", "loggos.append.offsets=assigned")
        self.mirror.stop()
        self.old_server.process.stop()

        self.copied_count = self.feed.count
        self.feed = Feed(self.deployment, self.new_config, "parcels", first=self.copied_count)
        self.member = Member(self.deployment, self.new_config | FROM_EARLIEST | {"group.id": "parcels"}, "parcels")
        self.feed.flow()

    def is_copy_complete(self) -> bool:
        copied = {int(line) for line in self.deployment.loggos("consume", "parcels", "--stop-at-end").split()}
        return copied == set(range(self.feed.count))

    def finish(self) -> None:
        self.feed.finish([self.member])
        assert min(self.member.received) == self.copied_count, "the group has not gone on from its copied offsets"
