"""Short-lived clients."""

import socket
import ssl
from contextlib import suppress

from application import Application
from consumers import FROM_EARLIEST, Member
from deployment import Deployment
from feed import Feed

PAUSE_SECONDS = 45


def hang_up_in_handshake(address: str) -> None:
    """Acts as a process that exits while it connects. librdkafka's do so now and then, but not on demand."""
    host, port = address.split(":")
    hello = ssl.MemoryBIO()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), hello, server_hostname=host)
    with suppress(ssl.SSLWantReadError):
        tls.do_handshake()

    # The server may be restarting.
    with suppress(OSError), socket.create_connection((host, int(port))) as connection:
        connection.sendall(hello.read())


class CronScripts(Application):
    """A script connects, writes one record and exits. Others exit before they have connected."""

    def __init__(self, deployment: Deployment) -> None:
        deployment.create_topic("reports", partitions=1)
        self.deployment = deployment
        self.config = deployment.create_owner("reports")
        self.member = Member(deployment, self.config | FROM_EARLIEST | {"group.id": "reports"}, "reports")

        self.runs = 0
        self.run_once()
        self.loop = deployment.repeat(self.run_once, PAUSE_SECONDS)

    def run_once(self) -> None:
        feed = Feed(self.deployment, self.config, "reports", partitions=[0], first=self.runs)
        feed.write()
        feed.flush()
        self.runs += 1

        server = self.deployment.cluster.servers[0]
        for address in server.kafka_address, server.zookeeper_address, server.http_address:
            hang_up_in_handshake(address)

    def finish(self) -> None:
        self.loop.stop()
        self.run_once()

        due = set(range(self.runs))
        self.deployment.wait_until(f"the {self.runs} records of reports have arrived", lambda: due <= self.member.received)
