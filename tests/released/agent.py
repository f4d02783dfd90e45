#!/usr/bin/env python3
"""An agent that was stopped in an outage, and the server with what it had delivered. See state.py for the usage.

The spool alone has the lines of a deleted file. The release's own client has compressed all batches with its default codec.
"""

import json
import subprocess
import sys
import urllib.request

from pathlib import Path

import server
import state
from state import same

CONFIG = """\
topic = "logs"
state-dir = "state"
host = "web-1"

[spool]
after-ms = 100

[[files]]
paths = ["app.log"]
newline-wait-ms = 0
"""
LOG = Path("app.log")
# Longer than a block of lz4, which has 64 KiB.
LONG_LINE = " ".join(map(str, range(20_000)))
DELIVERED = [LONG_LINE, *(f"delivered {number}" for number in range(1000))]
DELETED = [*(f"of a deleted file {number}" for number in range(1000)), LONG_LINE]
SPOOLED = [f"spooled {number}" for number in range(1000)]
FIRST_HALF, SECOND_HALF = "begun before the stop, ", "and ended after it"
# The low bits of a batch's attributes, which end at its byte 22, name its codec.
CODEC_BYTE, CODEC_BITS, GZIP, LZ4 = 22, 7, 1, 3
DEFAULT_CODEC = LZ4 if state.RELEASE.name == "6ad0ac6" else GZIP


def append(lines: list[str], end: str = "") -> None:
    with LOG.open("a") as log:
        log.write("".join(f"{line}\n" for line in lines) + end)


def ship(broker: server.Server) -> None:
    state.tool(broker, "agent", "--config", "agent.toml", "--once", "--http-listen", "127.0.0.1:0")


def consumed(broker: server.Server) -> list[str]:
    """`loggos consume` decompresses with the binary's own client."""
    return state.tool(broker, "consume", "logs", "--stop-at-end").splitlines()


def await_spooled(http: str, count: int) -> None:
    def is_spooled() -> bool:
        try:
            with urllib.request.urlopen(f"http://{http}/status", timeout=state.TIMEOUT_SECONDS) as response:
                return bool(json.load(response)["records_spooled"] == count)
        except OSError:
            return False

    state.eventually(f"{count} records are spooled", is_spooled)


def write() -> None:
    Path("agent.toml").write_text(CONFIG)
    broker = server.start(state.LOGGOS, "data")
    state.keep_for_ever(broker)
    state.tool(broker, "topic", "create", "logs", "--partitions", "1")
    append(DELIVERED)
    ship(broker)
    broker.stop()

    http = f"127.0.0.1:{server.free_port()}"
    command = [state.LOGGOS, "agent", "--config", "agent.toml", "--http-listen", http, "--bootstrap", broker.kafka]
    with subprocess.Popen(command, stdout=sys.stderr) as agent:
        try:
            append(DELETED)
            await_spooled(http, len(DELETED))
            LOG.unlink()
            append(SPOOLED, end=FIRST_HALF)
            await_spooled(http, len(DELETED) + len(SPOOLED))
        finally:
            agent.terminate()
    same("the agent's exit code", 0, agent.returncode)

    state.pack("data", "state", "agent.toml", str(LOG))


def check() -> None:
    (segment,) = Path("data/broker/logs-0").glob("*.log")
    same("the codec of the first stored batch", DEFAULT_CODEC, segment.read_bytes()[CODEC_BYTE] & CODEC_BITS)
    broker = server.start(state.LOGGOS, "data")
    same("the delivered lines", DELIVERED, consumed(broker))

    # The second run reads the state that the first has written.
    append([SECOND_HALF])
    ship(broker)
    append(["after the upgrade"])
    ship(broker)

    same("all lines", [*DELIVERED, *DELETED, *SPOOLED, FIRST_HALF + SECOND_HALF, "after the upgrade"], consumed(broker))
    broker.stop()


if __name__ == "__main__":
    state.main(write, check)
