"""A pytest fixture that gives each test a Loggos of its own. LOGGOS names the binary, unless it is on the PATH."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer


@pytest.fixture
def bootstrap(tmp_path: Path) -> Iterator[str]:
    data = tmp_path / "loggos"
    ports = [f"--{port}listen=127.0.0.1:0" for port in ["", "coordinator-", "peer-", "bulk-", "http-"]]
    options = ["--session-timeout-ms=30000", "--set=loggos.journal.bytes=8388608"]
    command = [os.environ.get("LOGGOS", "loggos"), "serve", f"--data-dir={data}", *ports, *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
        try:
            # The first line comes when the server is ready.
            assert server.stdout and server.stdout.readline(), "Loggos has exited"
            yield json.loads((data / "addresses.json").read_text())["kafka"]
        finally:
            server.kill()


def test_an_order_arrives(bootstrap: str) -> None:
    producer = Producer({"bootstrap.servers": bootstrap})
    producer.produce("orders", b"one book")
    assert producer.flush(60) == 0

    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "shop", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    record = consumer.poll(60)
    consumer.close()
    assert record and record.value() == b"one book"
