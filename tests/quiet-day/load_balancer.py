"""A TCP load balancer in front of each broker's second listener. Like a cloud's, it connects from changing addresses."""

import itertools
import select
import socket
import threading
from contextlib import suppress

from machine import Machine

LOOPBACK = "127.0.0.1"
SOURCE_ADDRESSES = [f"127.0.0.{number}" for number in range(2, 200)]


class LoadBalancer:
    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.addresses: list[str] = []
        self.sources = itertools.cycle(SOURCE_ADDRESSES)

    def bootstrap(self) -> str:
        return ",".join(self.addresses)

    def add_broker(self, inside_address: str) -> list[str]:
        """Returns the broker's flags, which follow "Several listeners" in docs/guides/security.md."""
        front_port = self.machine.free_port()
        broker_port = self.machine.free_port()
        self.addresses.append(f"{LOOPBACK}:{front_port}")

        listener = socket.create_server((LOOPBACK, front_port))
        threading.Thread(target=self.accept, args=(listener, broker_port), daemon=True).start()

        return [
            f"--set=listeners=INSIDE://{inside_address},OUTSIDE://{LOOPBACK}:{broker_port}",
            f"--set=advertised.listeners=INSIDE://{inside_address},OUTSIDE://{LOOPBACK}:{front_port}",
            "--set=listener.security.protocol.map=INSIDE:SASL_SSL,OUTSIDE:SASL_SSL",
        ]

    def accept(self, listener: socket.socket, broker_port: int) -> None:
        while True:
            client, _ = listener.accept()
            threading.Thread(target=forward, args=(client, next(self.sources), broker_port), daemon=True).start()


def forward(client: socket.socket, source: str, broker_port: int) -> None:
    """Ends when either side closes its connection, or if the broker is down."""
    with suppress(OSError), client, socket.create_connection((LOOPBACK, broker_port), source_address=(source, 0)) as broker:
        other_side = {client: broker, broker: client}
        while True:
            readable, _, _ = select.select([client, broker], [], [])
            for side in readable:
                data = side.recv(65536)
                if not data:
                    return
                other_side[side].sendall(data)
