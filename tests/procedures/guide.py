"""Runs the blocks of docs/guides/procedures.md as they are printed, under traffic, and compares their output."""

import argparse
import os
import re
import shutil
from pathlib import Path

from confluent_kafka import Producer
from hosts import eventually, isolated
from traffic import Traffic

GUIDE = Path(__file__).resolve().parents[2] / "docs/guides/procedures.md"
NAME = re.compile(r"(?<=--join )[a-e]|(?<=--peer-advertise )[a-e]|\b[a-e](?=:2)")


def words(output):
    """Column widths and the leader vary."""
    return " ".join(word for word in output.split() if word != "yes")


class Reader:
    def __init__(self, network, options):
        self.network = network
        self.options = options
        self.traffic = None
        self.excused = []

    def follow(self):
        self.network.install(self.options.binary)
        if self.options.secure:
            self.network.host("a").must(f"loggos secret new {self.network.root}/cluster.secret")

        # self_care.py runs the last section.
        procedures = GUIDE.read_text().split("## From one server to five")[0]
        blocks = re.findall(r"```console\n(.*?)```", procedures, re.S)
        if self.options.released:
            self.grow_release()
        else:
            self.run_block(blocks[0] + blocks[1])
        self.traffic = Traffic(self.network, self.network.host("a"), self.options.secure)
        if self.options.released:
            self.upgrade()

        for block in blocks[2:]:
            self.run_block(block)
            self.traffic.await_progress()
            (self.network.host("b").disk / "filler").unlink(missing_ok=True)
        self.traffic.check(self.network.host("a"), self.excused)

    def grow_release(self):
        self.network.install(self.options.released)
        ports = "--peer-listen 0.0.0.0:2888 --listen 0.0.0.0:9092 --coordinator-listen 0.0.0.0:2181"
        self.flags = {"a": ports, "b": "--join a", "c": "--join a"}
        for name in self.flags:
            self.serve(name)
        self.run_block("a$ loggos topic create orders --partitions 3\n")

    def upgrade(self):
        self.network.install(self.options.binary)
        self.run_block("a$ loggos broker drain 1001\n")

        # The second start of b is a step of docs/upgrading/older-releases.md.
        for name in "abcb":
            self.run_block(f"{name}$ kill $!; wait\n")
            self.serve(name)
            self.traffic.await_progress()
        self.run_block("a$ loggos balance status\nThe mode is balance\n")

    def serve(self, name):
        self.run_block(f"{name}$ loggos serve {self.flags[name]} &\n{name}$ until loggos health --in-sync; do sleep 1; done\n")

    def run_block(self, block):
        for step in re.split(r"^(?=[a-e]\$ |# )", block, flags=re.M)[1:]:
            line, expected = NAME.sub(lambda name: self.network.host(name[0]).address, step).split("\n", 1)
            print(line)
            if line.startswith("#"):
                EVENTS[line](self)
            else:
                self.run_command(self.network.host(line[0]), line[3:], expected)

    def run_command(self, host, command, expected):
        if self.options.secure:
            command = command.replace("serve", f"serve --secure --secret {self.network.root}/cluster.secret")

        if command != "loggos coordinator members":
            output = host.must(command)
            assert words(expected) in words(output), output
            return

        try:
            eventually("the members are as printed", lambda: words(host.must(command)) == words(expected))
        finally:
            print(host.output.read_text(), end="")

    def destroy(self, names):
        for host in self.network.hosts.values():
            eventually("all are in sync", lambda: not host.succeeds("kill -0 $!") or host.succeeds("loggos health --in-sync"))

        hosts = [self.network.host(name) for name in names]
        for host in hosts:
            host.kill()
        for host in hosts:
            host.wipe()
            if self.network.has_names:
                host.move(host.name)

    def lose_majority(self):
        # The survivor may miss what is written from now on, as the guide says.
        known = len(self.traffic.nodes)
        self.destroy("be")
        self.excused = self.traffic.nodes[known:]

    def fill_disk(self):
        host = self.network.host("b")
        host.must("loggos topic create old-events --replication-factor 4")
        producer = Producer(self.traffic.kafka_config())

        def write(count):
            for _ in range(count):
                producer.produce("old-events", os.urandom(900_000))
            assert producer.flush(60) == 0

        def is_full():
            with open(host.disk / "filler", "ab") as filler:
                host.run(f"fallocate --offset {filler.tell()} --length {shutil.disk_usage(host.disk).free} filler")
            write(5)
            return "full" in host.run("loggos health")[1]

        write(70)
        eventually("its replica is complete", lambda: host.succeeds("loggos health --in-sync"))
        eventually("the disk is full", is_full)


EVENTS = {
    "# a is destroyed, and a new machine gets its name.": lambda reader: reader.destroy("a"),
    "# c is renamed to e, and gets another IP address.": lambda reader: reader.network.host("c").move("e"),
    "# The disk of b is full.": Reader.fill_disk,
    "# b and e are destroyed, and new machines get their names.": Reader.lose_majority,
}

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binary")
parser.add_argument("--addresses", action="store_true", help="IP addresses in place of names, and no DNS")
parser.add_argument("--secure", action="store_true")
parser.add_argument("--released", metavar="BINARY", help="grow the cluster with this release, and upgrade it")
given = parser.parse_args()
isolated(lambda network: Reader(network, given).follow(), has_names=not given.addresses)
