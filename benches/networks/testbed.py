"""Three servers on named hosts, on their default timeouts, with two name servers. They need root."""

import socket
import struct
import sys
import threading
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tests" / "procedures"))
sys.path.append(str(ROOT / "tests" / "harness"))
from cluster import BINARY, Cluster  # noqa: E402
from host_server import HostServer  # noqa: E402
from hosts import SUBNET, Host, Network, eventually, isolated, sh  # noqa: E402
from machine import PEERS  # noqa: E402

__all__ = ["BOOTSTRAP", "PEERS", "ROOT", "TOPIC", "Host", "Network", "Testbed", "isolated", "metric"]

BOOTSTRAP = "a:9092,b:9092,c:9092"
TOPIC = "orders"
NAME_SERVERS = [f"{SUBNET}.252", f"{SUBNET}.253"]


class NameServer:
    """Responds to queries for the hosts' IPv4 addresses, unless it is silent."""

    def __init__(self, network: Network, address: str) -> None:
        sh(f"ip addr add {address}/24 dev lan")
        self.network = network
        self.is_silent = False
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((address, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            query, client = self.socket.recvfrom(512)
            if not self.is_silent:
                self.socket.sendto(self.respond(query), client)

    def respond(self, query: bytes) -> bytes:
        header_bytes, type_a = 12, 1
        name_end = query.index(0, header_bytes) + 1
        first_label = query[header_bytes + 1 :][: query[header_bytes]].decode()
        (record_type,) = struct.unpack_from(">H", query, name_end)
        host = self.network.hosts.get(first_label)

        answers = []
        if host and record_type == type_a:
            answers.append(struct.pack(">HHHIH", 0xC000 + header_bytes, type_a, 1, 30, 4) + socket.inet_aton(host.ip))

        flags = 0x8580 if host else 0x8583
        question = query[header_bytes : name_end + 4]
        return query[:2] + struct.pack(">5H", flags, 1, len(answers), 0, 0) + question + b"".join(answers)


class Testbed:
    """The hosts and their name servers, which outlast a cluster.

    Only the servers use the name servers. Clients run on the bridge, and have a file of hosts.
    """

    def __init__(self, network: Network) -> None:
        network.install(BINARY)
        self.network = network
        self.name_servers = [NameServer(network, address) for address in NAME_SERVERS]
        self.hosts = [Host(network, name, has_own_mounts=True) for name in "abc"]

        files = {
            "hosts": "127.0.0.1 localhost\n",
            "nsswitch.conf": "passwd: files\ngroup: files\nhosts: files dns\n",
            "resolv.conf": "".join(f"nameserver {address}\n" for address in NAME_SERVERS),
        }
        for name, text in files.items():
            path = network.root / f"servers-{name}"
            path.write_text(text)
            for host in self.hosts:
                host.must(f"mount --bind {path} /etc/{name}")

    def start(self, partitions: int, configs: dict[str, str], flags: str = "") -> None:
        """Founds a new cluster with one topic. Its data is on the real disk of the temporary directory."""
        servers = []
        for broker, host in enumerate(self.hosts, 1):
            data = self.network.root / f"data-{host.name}"
            host.must(f"rm -rf {data}")
            servers.append(
                HostServer(host, f"--servers a,b,c --broker-id {broker} --data-dir {data} --http-listen 0.0.0.0:9644 {flags}")
            )

        self.cluster = Cluster(servers, eventually)
        self.cluster.await_in_sync()
        self.cluster.create_topic(TOPIC, configs, partitions, replicas=3)
        self.cluster.await_in_sync()

    def by_rank(self) -> list[Host]:
        """The host of the coordinator's leader comes first."""
        return sorted(self.hosts, key=lambda host: "Mode: leader" not in server_status(host))

    def partition_leader(self) -> Host:
        """The host that leads the first partition."""
        return self.hosts[self.cluster.partitions(TOPIC)[0].leader - 1]

    def names_by_coordinator(self, stem: str, is_transactional: bool) -> list[str]:
        """One group or transactional id for each broker, which coordinates it."""
        names: dict[int, str] = {}
        with socket.create_connection((self.hosts[0].ip, 9092), 30) as connection:
            for name in (f"{stem}-{number}" for number in range(1_000)):
                names.setdefault(find_coordinator(connection, name, is_transactional), name)
                if all(broker in names for broker in (1, 2, 3)):
                    return [names[broker] for broker in (1, 2, 3)]
        raise AssertionError(f"only the brokers {list(names)} coordinate")


def server_status(host: Host) -> str:
    with socket.create_connection((host.ip, 2181), 30) as connection:
        connection.sendall(b"srvr")
        return connection.makefile().read()


def find_coordinator(connection: socket.socket, name: str, is_transactional: bool) -> int:
    """FindCoordinator in version 1. Returns the broker's id, or -1 after an error."""
    request = struct.pack(">hhihh", 10, 1, 0, -1, len(name)) + name.encode() + bytes([is_transactional])
    connection.sendall(struct.pack(">i", len(request)) + request)

    (size,) = struct.unpack(">i", connection.recv(4, socket.MSG_WAITALL))
    response = connection.recv(size, socket.MSG_WAITALL)
    (message_bytes,) = struct.unpack_from(">h", response, 10)
    return int(struct.unpack_from(">i", response, 12 + max(message_bytes, 0))[0])


def metric(host: Host, name: str, label: str = "") -> float:
    """The sum of a server's series with this name and label."""
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://{host.ip}:9644/metrics", timeout=60) as response:
        lines = response.read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith((f"{name} ", f"{name}{{")) and label in line)
