"""A pytest fixture that gives each test a Loggos of its own. LOGGOS names the binary, unless it is on the PATH."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator

import pytest
from confluent_kafka import Consumer, Producer


@pytest.fixture
def bootstrap() -> Iterator[str]:
    command = [os.environ.get("LOGGOS", "loggos"), "serve", "--temporary"]
    # The server ends when its stdin closes, even if pytest is killed.
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout and (line := server.stdout.readline()), "Loggos has exited"
            yield json.loads(line)["kafka"]
        finally:
            # A process that the test has forked would keep the pipe open.
            server.terminate()
            # The test may have left it stopped.
            server.send_signal(signal.SIGCONT)


def test_an_order_arrives(bootstrap: str) -> None:
    producer = Producer({"bootstrap.servers": bootstrap})
    producer.produce("orders", b"one book")
    assert producer.flush(60) == 0

    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "shop", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    record = consumer.poll(60)
    consumer.close()
    assert record and record.value() == b"one book"
