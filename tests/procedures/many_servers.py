"""A large cluster in the layout of docs/guides/procedures.md takes records, while its servers restart in turn.

The first servers are the coordinator's voters, and the others are only brokers. It prints what a server costs."""

import argparse
import re
import time
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic
from hosts import Host, Network, eventually, isolated
from steady_producer import SteadyProducer

TOPIC = "orders"
REPLICAS = 3
# The disks are in memory.
SETTINGS = "loggos.journal.bytes=33554432"
IDLE_SECONDS = 10


class Cluster:
    def __init__(self, network: Network) -> None:
        network.install(given.binary)
        self.hosts = [network.host(f"s{number}") for number in range(1, given.servers + 1)]
        self.voters = self.hosts[: given.voters]
        self.brokers = self.hosts[given.voters :]
        self.config: dict[str, str | int] = {"bootstrap.servers": ",".join(host.name for host in self.voters), "log_level": 0}

        for group in self.voters, self.brokers:
            for host in group:
                host.must(f"export LOGGOS_SET='{SETTINGS}'")
                self.start(host)
            for host in group:
                await_health(host, "--in-sync")

    def start(self, host: Host) -> None:
        if host in self.voters:
            flags = "--servers " + ",".join(f"{voter.name}:2888" for voter in self.voters)
            flags += f" --lease-ms {given.lease_ms}" if given.lease_ms else ""
        else:
            flags = "--coordinator " + ",".join(f"{voter.name}:2181" for voter in self.voters)
        flags += f" --session-timeout-ms {given.session_timeout_ms}" if given.session_timeout_ms else ""
        host.must(f"loggos serve {flags} &")

    def restart(self, host: Host) -> None:
        await_health(host, "--can-stop")
        host.must("kill $! && wait $!")
        self.start(host)
        await_health(host, "--in-sync")

    def await_full_isrs(self, admin: AdminClient) -> None:
        """Waits until all replicas of the topic are in sync, and every server has some."""

        def is_complete() -> bool:
            topic = admin.list_topics(timeout=30).topics.get(TOPIC)
            isrs = [partition.isrs for partition in topic.partitions.values()] if topic else []
            brokers = {broker for isr in isrs for broker in isr}
            return len(brokers) == len(self.hosts) and all(len(isr) == REPLICAS for isr in isrs)

        eventually("every server has replicas, and all are in sync", is_complete)

    def print_idle_costs(self) -> None:
        processes = {host: Path("/proc", host.must("echo $!").strip()) for host in self.hosts}
        before = {host: (cpu_seconds(process), sent_packets(process)) for host, process in processes.items()}
        time.sleep(IDLE_SECONDS)

        for kind, group in ("voter", self.voters), ("plain broker", self.brokers):
            if not group:
                continue
            seconds = IDLE_SECONDS * len(group)
            cpu = sum(cpu_seconds(processes[host]) - before[host][0] for host in group) / seconds
            packets = sum(sent_packets(processes[host]) - before[host][1] for host in group) / seconds
            memory = sum(anonymous_mib(processes[host]) for host in group) / len(group)
            print(f"an idle {kind} takes {cpu:.1%} of a core and {memory:.0f} MiB, and sends {packets:.0f} packets a second")


def await_health(host: Host, flag: str) -> None:
    eventually(f"loggos health {flag} on {host.name}", lambda: host.succeeds(f"loggos health {flag}"))


def cpu_seconds(process: Path) -> float:
    # Linux gives each process a clock of its CPU time, whose id it derives from the process id.
    return time.clock_gettime(~int(process.name) << 3 | 2)


def sent_packets(process: Path) -> int:
    """What the host of the process has sent to other hosts."""
    line = next(line for line in (process / "net/dev").read_text().splitlines() if "eth0:" in line)
    return int(line.split(":")[1].split()[9])


def anonymous_mib(process: Path) -> float:
    return int(re.findall(r"RssAnon:\s*(\d+)", (process / "status").read_text())[0]) / 1024


def run(network: Network) -> None:
    cluster = Cluster(network)
    partitions = given.servers * given.partitions
    admin = AdminClient(cluster.config)
    eventually("all brokers are listed", lambda: len(admin.list_topics(timeout=30).brokers) == given.servers)
    admin.create_topics([NewTopic(TOPIC, partitions, REPLICAS)])[TOPIC].result(60)
    cluster.await_full_isrs(admin)
    print(f"{given.servers} servers, of which {given.voters} vote, have {partitions} partitions with {REPLICAS} replicas")
    cluster.print_idle_costs()

    producer = SteadyProducer(cluster.config, TOPIC, partitions)
    producer.await_progress()
    began = time.monotonic()
    for host in cluster.hosts:
        cluster.restart(host)
    print(f"the rolling restart took {time.monotonic() - began:.0f} s")

    cluster.await_full_isrs(admin)
    producer.await_progress()
    producer.check()
    print(f"the longest wait for an acknowledgement was {producer.longest_wait:.1f} s")


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binary")
parser.add_argument(
    "--servers", type=int, default=27, help="about 30 at most, because all hosts share the kernel's table of neighbours"
)
parser.add_argument("--voters", type=int, default=7, choices=[3, 5, 7])
parser.add_argument("--partitions", type=int, default=10, help="for each server")
parser.add_argument("--session-timeout-ms", type=int, help="for a machine that is too small for the default")
parser.add_argument("--lease-ms", type=int, help="likewise")
given = parser.parse_args()
if given.servers < given.voters:
    parser.error("--servers must be at least --voters")
isolated(run)
