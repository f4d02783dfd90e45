"""Loads three healthy servers fully, and counts how often an ISR shrinks or a broker steps aside.

It fails if a broker has stepped aside. Run a build beside it, or name one with --beside.
"""

import argparse
import subprocess
import threading
import time

from confluent_kafka import Consumer, Producer, TopicPartition
from testbed import BOOTSTRAP, ROOT, TOPIC, Network, Testbed, isolated, metric

PARTITIONS = 12
VALUE = bytes(50_000)
CONFIG: dict[str, str | int] = {"bootstrap.servers": BOOTSTRAP, "log_level": 0}
# These bound the disk's use, and change no timeout.
RETENTION = {"segment.bytes": str(16 << 20), "retention.bytes": str(32 << 20)}
FLAGS = "--set log.retention.check.interval.ms=1000"
# A broker logs these words for a bad link, and for a sick disk.
STEPS_ASIDE = "steps aside"


class Load:
    """A producer with acks=all that always has a backlog, and a consumer of all its records."""

    def __init__(self) -> None:
        self.written = 0
        self.failed = 0
        for client in self.produce, self.consume:
            threading.Thread(target=client, daemon=True).start()

    def note_delivery(self, error: object, _: object) -> None:
        if error is None:
            self.written += len(VALUE)
        else:
            self.failed += 1

    def produce(self) -> None:
        producer = Producer({**CONFIG, "enable.idempotence": True, "queue.buffering.max.kbytes": 100_000})
        while True:
            try:
                producer.produce(TOPIC, VALUE, on_delivery=self.note_delivery)
            except BufferError:
                producer.poll(0.1)

    def consume(self) -> None:
        consumer = Consumer({**CONFIG, "group.id": "load", "auto.offset.reset": "earliest"})
        consumer.assign([TopicPartition(TOPIC, number) for number in range(PARTITIONS)])
        while True:
            consumer.consume(100, 1)


def main(network: Network, options: argparse.Namespace) -> None:
    testbed = Testbed(network)
    testbed.start(PARTITIONS, RETENTION, FLAGS)
    if options.beside:
        # It ends with the namespaces.
        subprocess.Popen(["bash", "-c", f"while {options.beside}; do :; done"], cwd=ROOT)

    load = Load()
    time.sleep(options.seconds)
    rate = load.written / options.seconds / 1e6

    shrinks = sum(metric(host, "loggos_isr_changes_total", '"shrink"') for host in testbed.hosts)
    steps = [line for host in testbed.hosts for line in host.log.read_text().splitlines() if STEPS_ASIDE in line]
    print(f"{options.seconds:.0f} s at {rate:.1f} MB/s: {load.failed} failed records, {shrinks:.0f} ISR shrinks", end=", ")
    print(f"{len(steps)} steps aside", *steps, sep="\n")
    assert not steps, "a healthy broker has stepped aside"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--beside", metavar="COMMAND", help="a command of the shell that is repeated meanwhile")
    parsed = parser.parse_args()

    isolated(lambda network: main(network, parsed))
