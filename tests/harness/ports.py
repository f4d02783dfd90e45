"""Ports for servers that are restarted or named before they start.

They come from the blocks that src/ports.rs explains, so scripts and Rust tests share no port. Keep the two files in step.
As a program, this prints one port and owns it until its standard input ends.
"""

import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack

BLOCK = 100
BULK_PORT_OFFSET = 1000
BLOCK_STARTS = [first for first in range(10_000, 30_000, BLOCK) if first // BULK_PORT_OFFSET % 2 == 0]


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def _claim_ports() -> Iterator[int]:
    """A process owns a block by listening on its first port."""
    with ExitStack() as owned:
        for first in BLOCK_STARTS:
            try:
                owned.enter_context(socket.create_server(("127.0.0.1", first)))
            except OSError:
                continue
            yield from filter(_is_free, range(first + 1, first + BLOCK))
    raise OSError("no block of ports is free")


_unused = _claim_ports()


def free_port() -> int:
    """A port that no other caller gets, in this process or another. Call it from one thread at a time."""
    return next(_unused)


if __name__ == "__main__":
    print(free_port(), flush=True)
    sys.stdin.read()
