"""Prints how long clients of librdkafka and Java wait during each fault of the network, in seconds.

Each fault gets a new cluster. Each server coordinates a group and a transactional id. Those, and each partition, have
clients of their own. A gap includes the 0.2 s that a client pauses. ">" marks one that had not ended.
"""

import argparse
import itertools
import subprocess
import sys
import threading
import time
from pathlib import Path

from faults import FAULTS, repair
from testbed import BOOTSTRAP, PEERS, TOPIC, Network, Testbed, isolated

HERE = Path(__file__).resolve().parent
OPERATIONS = {"write": "Write", "commit": "Commit", "transact": "Transaction", "read": "Read"}
START_TIMEOUT = 120
# A client that has waited for so long keeps the fault from ending.
STALL_SECONDS = 2


class Clients:
    """One library's process, and the times of its clients' successes."""

    def __init__(self, testbed: Testbed, library: str, command: list[str], partitions: int) -> None:
        groups = testbed.names_by_coordinator(f"{library}-group", is_transactional=False)
        transactional_ids = testbed.names_by_coordinator(f"{library}-transactor", is_transactional=True)
        arguments = [BOOTSTRAP, TOPIC, str(partitions), ",".join(groups), ",".join(transactional_ids)]

        self.library = library
        counts = {"write": partitions, "read": partitions, "commit": len(groups), "transact": len(transactional_ids)}
        self.successes: dict[str, list[list[float]]] = {name: [[] for _ in range(count)] for name, count in counts.items()}
        with open(testbed.network.root / f"{library}.log", "a") as log:
            self.process = subprocess.Popen([*command, *arguments], stdout=subprocess.PIPE, stderr=log, text=True)
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self) -> None:
        for line in self.process.stdout or []:
            operation, number = line.split()
            self.successes[operation][int(number)].append(time.monotonic())

    def is_flowing(self) -> bool:
        clients = itertools.chain(*self.successes.values())
        return all(times and time.monotonic() - times[-1] < STALL_SECONDS for times in clients)

    def counts(self) -> dict[str, list[int]]:
        return {operation: [len(times) for times in clients] for operation, clients in self.successes.items()}

    def longest_gap(self, operation: str, began: float, ended: float) -> str:
        gaps = []
        for successes in self.successes[operation]:
            times = [began, *(at for at in successes if began < at < ended)]
            gaps += [(later - earlier, "") for earlier, later in itertools.pairwise(times)]
            gaps.append((ended - times[-1], ">"))

        seconds, mark = max(gaps)
        return f"{mark}{seconds:.1f}"

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def await_flow(libraries: list[Clients], deadline: float) -> bool:
    while not all(clients.is_flowing() for clients in libraries):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.1)
    return True


def client_commands(network: Network) -> dict[str, list[str]]:
    class_path = f"{network.root}:{PEERS}/streams/lib/*"
    subprocess.run(["javac", "-proc:none", "-cp", class_path, "-d", network.root, HERE / "SteadyClients.java"], check=True)
    return {
        "librdkafka": [sys.executable, "-B", str(HERE / "steady_clients.py")],
        "Java": ["java", "-Xmx500m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", class_path, "SteadyClients"],
    }


def measure(testbed: Testbed, commands: dict[str, list[str]], fault: str, options: argparse.Namespace) -> None:
    # With a partition on each server, a failover would need no new connection, and so no lookup.
    partitions = 1 if fault.endswith("lookups") else len(testbed.hosts)
    testbed.start(partitions, {})
    libraries = [Clients(testbed, library, command, partitions) for library, command in commands.items()]
    has_started = await_flow(libraries, time.monotonic() + START_TIMEOUT)
    assert has_started, f"without a fault, the successes are only {[clients.counts() for clients in libraries]}"

    hosts = testbed.by_rank()
    began = time.monotonic()
    FAULTS[fault](testbed, *hosts)
    time.sleep(options.seconds)
    await_flow(libraries, began + options.max_seconds)
    ended = time.monotonic()

    for clients in libraries:
        clients.kill()
        gaps = [clients.longest_gap(operation, began, ended) for operation in OPERATIONS]
        print(f"| {fault} | {clients.library} | {' | '.join(gaps)} |")

    testbed.cluster.kill()
    repair(testbed)


def main(network: Network, options: argparse.Namespace) -> None:
    testbed = Testbed(network)
    commands = client_commands(network)

    print(f"| Fault | Client | {' | '.join(OPERATIONS.values())} |")
    print("|---" * (len(OPERATIONS) + 2) + "|")
    try:
        for fault in options.faults or FAULTS:
            measure(testbed, commands, fault, options)
    finally:
        if options.logs:
            options.logs.mkdir(parents=True, exist_ok=True)
            for log in network.root.glob("*.log"):
                (options.logs / log.name).write_bytes(log.read_bytes())


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=f"by default all: {', '.join(FAULTS)}")
    parser.add_argument("--seconds", type=float, default=15, help="how long each fault lasts")
    parser.add_argument("--max-seconds", type=float, default=40, help="how long it lasts while a client waits")
    parser.add_argument("--logs", type=Path, help="a directory for the logs of the servers and the clients")
    parsed = parser.parse_args()
    if unknown := set(parsed.faults) - set(FAULTS):
        parser.error(f"no such fault: {', '.join(sorted(unknown))}")

    isolated(lambda network: main(network, parsed))
