"""Records per second in Produce 2 and Fetch 2, on Kafka 3.9 and on Loggos, both on their defaults.

The brokers take turns, and a figure is the median of their rounds after a warm-up. SECONDS_EACH sets the length of a round.
"""

import os
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from random import Random
from statistics import median

from brokers import create_topic, start_kafka, start_loggos
from machine import Machine
from wire import Connection, fetch_body, gzipped, message, produce_body, request, whole_messages

SECONDS = float(os.environ.get("SECONDS_EACH", "2"))
ROUNDS = 5
CONNECTIONS = 4
IN_FLIGHT = 5
# Each load's records per request, and whether they are compressed.
LOADS = {"1 record": (1, False), "500 records": (500, False), "500 records in gzip": (500, True)}


def message_set(count: int, is_compressed: bool) -> bytes:
    """Records of 200 bytes, which compress like lines of a log."""
    random = Random(1)
    now = int(time.time() * 1000)
    lines = (f"GET /page/{random.getrandbits(128):x} 200 ".ljust(200, "-").encode() for _ in range(count))
    messages = b"".join(message(1, None, line, now, offset=offset) for offset, line in enumerate(lines))
    return gzipped(1, messages, now) if is_compressed else messages


def rate(address: str, api: str, body: Callable[[int], dict], records_of: Callable[[dict], int]) -> float:
    """Each connection repeats one request for its own partition, so that the client costs little."""

    def repeat(partition: int) -> int:
        frame = request(api, 2, body(partition))
        with closing(Connection(address)) as connection:
            connection.socket.sendall(frame * IN_FLIGHT)
            # The responses have the same size, so one is counted.
            records_each = records_of(connection.receive(api, 2))
            responses = 1
            while time.monotonic() < began + SECONDS:
                connection.socket.sendall(frame)
                assert_no_error(connection.receive(api, 2))
                responses += 1
        return responses * records_each

    began = time.monotonic()
    with ThreadPoolExecutor(CONNECTIONS) as threads:
        return sum(threads.map(repeat, range(CONNECTIONS))) / (time.monotonic() - began)


def assert_no_error(response: dict) -> None:
    topic = response["Responses"][0]
    code = topic.get("Partitions", topic.get("PartitionResponses"))[0]["ErrorCode"]
    assert code == 0, f"error code {code}"


def fetched_records(response: dict) -> int:
    """The partition is read from 0, so the last offset counts the records, compressed or not."""
    return 1 + max(offset for offset, _ in whole_messages(response["Responses"][0]["Partitions"][0]["Records"]))


def medians(addresses: list[str], api: str, body: Callable[[int], dict], records_of: Callable[[dict], int]) -> list[float]:
    rounds = [[rate(address, api, body, records_of) for address in addresses] for _ in range(1 + ROUNDS)]
    return [median(of_broker) for of_broker in zip(*rounds[1:], strict=True)]


def measure(machine: Machine, addresses: list[str], topic: str, count: int, records: bytes) -> dict[str, list[float]]:
    for address in addresses:
        create_topic(machine, address, topic, CONNECTIONS)

    produced = medians(addresses, "Produce", lambda partition: produce_body(topic, records, partition, acks=1), lambda _: count)
    fetched = medians(addresses, "Fetch", lambda partition: fetch_body(topic, {partition: 0}), fetched_records)

    for address in addresses:
        with closing(Connection(address)) as connection:
            connection.call("DeleteTopics", 1, TopicNames=[topic], TimeoutMs=60_000)
    return {"Produce": produced, "Fetch": fetched}


def run(machine: Machine) -> None:
    addresses = [start_kafka(machine, ["java", "-Xms1g", "-Xmx1g", "-XX:+UseG1GC"]), start_loggos(machine)]
    slower = []
    for number, (load, (count, is_compressed)) in enumerate(LOADS.items()):
        records = message_set(count, is_compressed)
        for api, (theirs, ours) in measure(machine, addresses, f"load-{number}", count, records).items():
            print(f"{api} 2, sets of {load}: Kafka {theirs:,.0f} records/s, Loggos {ours:,.0f}", flush=True)
            if ours < theirs:
                slower.append(f"{api} of {load}")
    assert not slower, f"Loggos is slower in {slower}"
