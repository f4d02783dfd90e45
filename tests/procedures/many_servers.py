"""A large cluster in the layout of docs/guides/procedures.md takes records, while its servers restart in turn.

The first servers are the coordinator's voters, and the others are only brokers. It prints what a server costs."""

import argparse
import re
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "harness"))
from cluster import Cluster
from host_server import HostServer
from hosts import Host, Network, eventually, isolated
from steady_producer import SteadyProducer

TOPIC = "orders"
REPLICAS = 3
# The disks are in memory.
SETTINGS = "loggos.journal.bytes=33554432"
IDLE_SECONDS = 10


def start_servers(hosts: list[Host], flags: str) -> list[HostServer]:
    flags += f" --session-timeout-ms {given.session_timeout_ms}" if given.session_timeout_ms else ""
    servers = []
    for host in hosts:
        host.must(f"export LOGGOS_SET='{SETTINGS}'")
        servers.append(HostServer(host, flags))

    for server in servers:
        server.await_health("--in-sync")
    return servers


def start_cluster(voters: list[Host], brokers: list[Host]) -> Cluster[HostServer]:
    voter_flags = "--servers " + ",".join(f"{voter.name}:2888" for voter in voters)
    voter_flags += f" --lease-ms {given.lease_ms}" if given.lease_ms else ""
    broker_flags = "--coordinator " + ",".join(f"{voter.name}:2181" for voter in voters)

    cluster = Cluster(start_servers(voters, voter_flags) + start_servers(brokers, broker_flags), eventually)
    cluster.await_in_sync()
    return cluster


def await_full_isrs(cluster: Cluster[HostServer]) -> None:
    """Waits until all replicas of the topic are in sync, and every server has some."""

    def is_complete() -> bool:
        topic = cluster.topics().get(TOPIC)
        isrs = [partition.isrs for partition in topic.partitions.values()] if topic else []
        brokers = {broker for isr in isrs for broker in isr}
        return len(brokers) == len(cluster.servers) and all(len(isr) == REPLICAS for isr in isrs)

    eventually("every server has replicas, and all are in sync", is_complete)


def print_idle_costs(voters: list[Host], brokers: list[Host]) -> None:
    processes = {host: Path("/proc", host.must("echo $!").strip()) for host in voters + brokers}
    before = {host: (cpu_seconds(process), sent_packets(process)) for host, process in processes.items()}
    time.sleep(IDLE_SECONDS)

    for kind, group in ("voter", voters), ("plain broker", brokers):
        if not group:
            continue
        seconds = IDLE_SECONDS * len(group)
        cpu = sum(cpu_seconds(processes[host]) - before[host][0] for host in group) / seconds
        packets = sum(sent_packets(processes[host]) - before[host][1] for host in group) / seconds
        memory = sum(anonymous_mib(processes[host]) for host in group) / len(group)
        print(f"an idle {kind} takes {cpu:.1%} of a core and {memory:.0f} MiB, and sends {packets:.0f} packets a second")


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
    network.install(given.binary)
    hosts = [network.host(f"s{number}") for number in range(1, given.servers + 1)]
    voters, brokers = hosts[: given.voters], hosts[given.voters :]
    cluster = start_cluster(voters, brokers)

    partitions = given.servers * given.partitions
    cluster.create_topic(TOPIC, partitions=partitions, replicas=REPLICAS)
    await_full_isrs(cluster)
    print(f"{given.servers} servers, of which {given.voters} vote, have {partitions} partitions with {REPLICAS} replicas")
    print_idle_costs(voters, brokers)

    producer = SteadyProducer(cluster.client_config, TOPIC, partitions)
    producer.await_progress()
    began = time.monotonic()
    for server in cluster.servers:
        server.restart()
    print(f"the rolling restart took {time.monotonic() - began:.0f} s")

    await_full_isrs(cluster)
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
