"""An operator who does anything to a server as soon as `loggos health --can-stop` allows it, and waits for nothing else."""

import argparse
import random
import time
from collections import Counter
from dataclasses import dataclass, field

from hosts import Host, eventually, isolated
from traffic import PARTITIONS, TOPIC, Traffic

# The steps at which a fourth and a fifth server join.
JOINS = (50, 150)
COPIES_MAX = 2


@dataclass
class Server:
    host: Host
    is_founder: bool = False
    is_running: bool = False
    # Whether the operator has removed it, and not given it a vote or a new disk since.
    is_removed: bool = False
    broker: int | None = None
    copies: list = field(default_factory=list)


class Operator:
    def __init__(self, network, seed):
        self.network = network
        self.random = random.Random(seed)
        self.servers = []
        self.step = 0

    def play(self, steps):
        first = Server(self.network.host("first"), is_founder=True)
        self.servers.append(first)
        self.start(first)
        self.settle()
        # A copy from before the growth needs no peer to lead.
        first.host.must("kill $!; wait")
        self.back_up(first)
        self.join()
        self.join()
        self.settle()
        first.host.must(f"loggos topic create {TOPIC} --partitions {PARTITIONS}")
        traffic = Traffic(self.network, first.host)

        deeds = [self.start, self.leave, self.wipe, self.back_up, self.restore, self.restore_coordinator]
        deeds += [self.lose_file, self.rename, self.readdress, self.remove]
        done = Counter()
        for self.step in range(steps):
            if self.step % len(deeds) == 0:
                self.random.shuffle(deeds)
            if self.step in JOINS:
                self.join()

            deed = deeds[self.step % len(deeds)]
            server = self.random.choice(self.servers)
            print(time.strftime("%T"), self.step, deed.__name__, server.host.name)
            self.await_permission(server)
            if deed != self.remove:
                server.host.must(f"kill -{self.random.choice(['TERM', 'KILL'])} $!; wait")
                server.is_running = False
                # The quorum and every partition must hold while it is down.
                traffic.await_progress()
            deed(server)
            done[deed.__name__] += 1

        self.settle()
        traffic.check(first.host)
        print(dict(done), first.host.must("loggos coordinator members"), sep="\n")

    def await_permission(self, server):
        def is_allowed():
            if server.host.succeeds("loggos health --can-stop"):
                return self.check_record(server)
            self.start_all()
            return False

        eventually(f"{server.host.name} may stop", is_allowed)

    def record(self, server):
        status = server.host.status() or {"members": []}
        return next((member for member in status["members"] if member["server"] == status["server"]), None)

    def check_record(self, server):
        """Whether the server's record is complete. It must have kept its broker id, and no vote that it has lost."""
        record = self.record(server)
        if not record or not record["broker"]:
            return False

        assert server.broker in (None, record["broker"]), record
        assert not server.is_removed or record["role"] == "learner", record
        server.broker = record["broker"]
        return record["peer"] == f"{server.host.name}:2888"

    def start_all(self):
        for server in self.servers:
            if not server.is_running:
                self.start(server)
            assert server.host.succeeds("kill -0 $!"), f"{server.host.name} has ended"

    def settle(self):
        self.start_all()
        for server in self.servers:
            eventually("it is in sync", lambda: server.host.succeeds("loggos health --in-sync") and self.check_record(server))
        eventually("no dead member is left", lambda: len(self.servers[0].host.status()["members"]) == len(self.servers))

    def start(self, server, joins=False):
        if server.is_founder and not joins:
            flags = f"--peer-advertise {server.host.name}"
        else:
            others = [other.host for other in self.servers if other.is_running]
            target = eventually("a server runs", lambda: next((host for host in others if host.status()), None))
            flags = f"--join {target.name}"
        server.host.must(f"loggos serve {flags} &")
        server.is_running = True
        # The server that it names must outlive its join.
        eventually("it has started", lambda: server.host.status() or not server.host.succeeds("kill -0 $!"))

    def join(self):
        self.servers.append(Server(self.network.host(f"host{len(self.servers)}")))
        self.start(self.servers[-1])

    def leave(self, server):
        """It stays down until `--can-stop` refuses another."""

    def wipe(self, server):
        server.host.wipe()
        server.is_removed = False
        self.start(server)
        if server.is_founder:
            assert server.host.run("wait $!")[0] == 2, "it founds no second ensemble"
            self.start(server, joins=True)

    def copy(self, server):
        server.copies.append(self.network.root / f"copy{time.monotonic_ns()}")
        server.host.must(f"cp -a --sparse=always loggos-data {server.copies[-1]}")
        if len(server.copies) > COPIES_MAX:
            server.host.must(f"rm -r {server.copies.pop(1)}")

    def back_up(self, server):
        self.copy(server)
        self.start(server)

    def restore(self, server, part=""):
        if not server.copies:
            self.back_up(server)
            self.await_permission(server)
            server.host.kill()
        server.host.must(f"rm -r loggos-data/{part} && cp -a {self.random.choice(server.copies)}/{part} loggos-data/{part}")
        self.start(server)

    def restore_coordinator(self, server):
        self.restore(server, "coordinator")

    def lose_file(self, server):
        server.host.must(f"rm -r loggos-data/coordinator/{self.random.choice(['promise', 'identity', 'votes'])}")
        self.start(server)

    def rename(self, server):
        server.host.move(f"renamed{self.step}")
        self.start(server)

    def readdress(self, server):
        server.host.move(server.host.name)
        self.start(server)

    def remove(self, server):
        own = self.record(server)
        records = [(other, self.record(other)) for other in self.servers if other is not server]
        spares = [(other, record) for other, record in records if record and record["role"] == "learner"]
        command = f"remove {own['server']}"
        if own["role"] == "voter" and spares:
            spare, record = self.random.choice(spares)
            spare.is_removed = False
            command = f"replace {own['server']} {record['server']}"

        # Without a spare, the removal of a voter is refused.
        if server.host.succeeds(f"loggos coordinator {command}"):
            server.is_removed = True
        eventually("it may stop", lambda: server.host.succeeds("loggos health --can-stop"))
        server.host.kill()
        self.start(server)


def play(network):
    network.install(given.binary)
    Operator(network, given.seed).play(given.steps)


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binary")
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--steps", type=int, default=200)
given = parser.parse_args()
isolated(play)
