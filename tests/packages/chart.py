#!/usr/bin/env python3
"""Installs, scales, upgrades and rolls back the Helm chart, in namespaces that enforce the restricted pod policy.

Usage: chart.py LOGGOS IMAGE PREVIOUS_IMAGE NETWORK WORK_DIRECTORY [SCENARIO...]
"""

import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from control_plane import ControlPlane, Json, make_certificate, run, wait_for
from nodes import ZONES, Nodes

LOGGOS, IMAGE, PREVIOUS_IMAGE, NETWORK = sys.argv[1:5]
WORK = Path(sys.argv[5])
CHART = "packaging/helm"
POLICY = "pod-security.kubernetes.io/enforce"


def check(what: str, found: object, expected: object = True) -> None:
    assert found == expected, f"{what}: found {found}, expected {expected}"
    print(f"ok: {what}", flush=True)


class Release:
    """The release `loggos` in a namespace of its own."""

    def __init__(self, nodes: Nodes, namespace: str) -> None:
        self.nodes, self.namespace = nodes, namespace
        repository, tag = IMAGE.split(":")
        self.values: Json = {"image": {"repository": repository, "tag": tag}}
        nodes.api.request("POST", "namespaces", {"metadata": {"name": namespace, "labels": {POLICY: "restricted"}}})

    def kubectl(self, line: str, stdin: str = "") -> str:
        return run("kubectl", "-n", self.namespace, *line.split(), stdin=stdin)

    def helm(self, line: str, **changes: object) -> str:
        return run("helm", "-n", self.namespace, *line.split(), stdin=json.dumps(self.values | changes))

    def upgrade(self, flags: str = "", **changes: object) -> None:
        self.helm(f"upgrade --install loggos {CHART} -f - {flags}", **changes)
        self.values |= changes
        self.await_rollout()

    def refuses(self, why: str, **changes: object) -> None:
        try:
            output = self.helm(f"upgrade --install loggos {CHART} -f -", **changes)
        except ChildProcessError as error:
            output = str(error) + self.hook_log("drain")
            if why in output:
                return print(f"ok: {changes} is refused", flush=True)
        raise AssertionError(f"{changes} is not refused with '{why}': {output}")

    def await_rollout(self) -> None:
        def is_done() -> bool:
            found = self.nodes.api.request("GET", f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/loggos")
            counts = {found["status"].get(key) for key in ["replicas", "readyReplicas", "updatedReplicas"]}
            return found["status"].get("observedGeneration") == found["metadata"]["generation"] and counts == {
                found["spec"]["replicas"]
            }

        wait_for("the rollout", is_done)

    def pods(self, selector: str = "app.kubernetes.io/name=loggos") -> list[Json]:
        return self.nodes.api.request("GET", f"namespaces/{self.namespace}/pods?labelSelector={selector}")["items"]

    def uids(self) -> list[str]:
        return [pod["metadata"]["uid"] for pod in self.pods()]

    def hook_log(self, hook: str) -> str:
        return "".join(self.nodes.log(pod).read_text() for pod in self.pods(f"job-name=loggos-{hook}"))

    def secret(self, name: str) -> dict[str, str]:
        return self.nodes.data(self.namespace, "secret", name)

    def loggos(self, line: str) -> str:
        return run("podman", "exec", self.nodes.container(self.namespace, "loggos-0"), "loggos", *line.split())

    def brokers(self, topic: str) -> set[int]:
        """Those that hold its replicas."""
        partitions = json.loads(self.loggos(f"topic describe {topic} --json"))["partitions"]
        return {broker for partition in partitions for broker in partition["replicas"]}

    def records(self, topic: str) -> list[str]:
        return self.loggos(f"consume {topic} --from beginning --stop-at-end").splitlines()

    def uninstall(self) -> None:
        self.helm("uninstall loggos")
        wait_for("the pods' end", lambda: not self.pods())

    @contextmanager
    def traffic(self, *podman_options: str) -> Iterator[None]:
        """Produces to `orders` from another pod meanwhile."""
        command = f"{IMAGE} produce orders -b loggos.{self.namespace}.svc:9092".split()
        podman = ["podman", "run", "--rm", "-i", "--no-healthcheck", "--network", NETWORK, *podman_options]
        stopping, sent = threading.Event(), list[str]()
        with subprocess.Popen([*podman, *command], stdin=subprocess.PIPE, text=True) as producer:

            def feed() -> None:
                while not stopping.wait(0.1):
                    sent.extend(map(str, range(len(sent), len(sent) + 20)))
                    print(*sent[-20:], sep="\n", file=producer.stdin, flush=True)

            feeder = threading.Thread(target=feed)
            feeder.start()
            try:
                wait_for("the first record", lambda: self.records("orders"))
                yield
            finally:
                stopping.set()
                feeder.join()
        check("every record was acknowledged", producer.returncode, 0)
        check(f"all {len(sent)} records are there once", sorted(self.records("orders")) == sorted(sent))


def defaults(release: Release) -> None:
    release.upgrade()
    zones = [ZONES[pod["spec"]["nodeName"]] for pod in release.pods()]
    check("three servers run in three zones", sorted(zones), ["a", "b", "c"])
    check("a broker's rack is its zone", [row.split()[2] for row in release.loggos("broker list").splitlines()[1:]], zones)
    check("the disruption budget counts no hook", release.kubectl("get pdb loggos -o jsonpath={.status.expectedPods}"), "3")
    release.refuses("replicaCount", replicaCount=5)
    release.refuses("hold the coordinator's votes", replicas=2)
    release.refuses("has 3 voters", replicas=1, voters=1)
    release.refuses("need secure=true", users={"shop": {}})
    release.refuses("allowPlaintext", external={"type": "NodePort"})
    release.refuses("have a cluster secret already", secure=True)

    pods = release.uids()
    release.kubectl("delete statefulset loggos --cascade=orphan")
    release.upgrade(storage={"size": "40Gi"})
    check("a new volume size restarts no pod", release.uids(), pods)

    release.helm(f"upgrade loggos {CHART} -f - --no-hooks", config={"num.partitions": "many"})
    wait_for("the update", lambda: release.uids()[2:] not in ([], pods[2:]))
    release.upgrade()
    check("a bad config stops at one pod, and the next upgrade repairs it", release.uids()[:2], pods[:2])

    release.kubectl("create secret generic loggos-secret --from-file=secret=/dev/stdin", release.loggos("secret show"))
    release.upgrade(existingSecret="loggos-secret", replicas=4)
    release.loggos("security required --yes")
    make_certificate(WORK / "own", "DNS:loggos.defaults.svc,DNS:*.loggos.defaults.svc")
    release.kubectl(f"create secret generic own --from-file={WORK}/own")
    release.upgrade(secure=True, tls={"secret": "own"}, users={"shop": {}})
    login = login_of(release, "shop", (WORK / "own/tls.crt").read_text())
    listed = run("podman", "run", "--rm", "--network", NETWORK, *login, IMAGE, "broker", "list")
    check("a running cluster is secured, with a certificate from a Secret", "loggos-3" in listed)
    release.refuses("--client-config", secure=False, tls={}, users={})
    release.uninstall()
    release.refuses("the volumes belong to a cluster with replicas=4", replicas=3)

    external = {"type": "LoadBalancer", "domain": "kafka.example", "loadBalancerSourceRanges": ["192.0.2.0/24"]}
    peers = [{"podSelector": {}}]
    manifest = release.helm(
        f"template {'n' * 45} {CHART} -f -",
        external=external,
        tiering={"url": "s3://bucket/prefix", "credentialsSecret": "bucket"},
        networkPolicy={"registryFrom": peers, "httpFrom": peers},
        spread={"minNodes": 3},
    )
    admitted = release.kubectl("create --dry-run=server --warnings-as-errors -f -", manifest)
    check("load balancers, tiering and the longest name are admitted", admitted.count("-ext created"), 4)


def single(release: Release) -> None:
    release.upgrade(voters=1, replicas=2, topics={"orders": {"partitions": 2}})
    with release.traffic():
        check("one voter serves a second broker", release.brokers("orders"), {0, 1})
    records = sorted(release.records("orders"))
    release.kubectl("scale statefulset loggos --replicas=1")
    release.await_rollout()
    release.refuses("run the pod of broker 1", replicas=1)
    release.upgrade("--force-conflicts")
    release.upgrade(replicas=1)
    check("an undrained broker comes back, and is drained", sorted(release.records("orders")) == records)
    release.uninstall()


def adoption(release: Release) -> None:
    manifest = Path("tests/packages/manifest-before-the-chart.yaml").read_text()
    release.kubectl("apply -f -", manifest.replace("loggos:0.2.0", PREVIOUS_IMAGE))
    release.await_rollout()
    release.loggos("topic create orders --partitions 6")
    first = release.brokers("orders")
    with release.traffic():
        release.kubectl("delete statefulset loggos --cascade=orphan")
        release.upgrade("--take-ownership")
        pods = release.uids()
        release.upgrade(replicas=5)
        release.loggos("topic reassign orders")
        check("the manifest's brokers are joined by two", release.brokers("orders"), first | {3, 4})
        release.loggos("topic create wide --replication-factor 4")
        release.refuses("only 3 live brokers would remain", replicas=3)
        check("a refusal moves and stops nothing", (release.brokers("orders"), len(release.pods())), (first | {3, 4}, 5))
        release.loggos("topic delete wide")
        release.loggos("topic reassign orders --brokers 3,4 --replication-factor 2")
        release.helm("rollback loggos 1")
        release.await_rollout()
        check("a rollback drains them first", release.brokers("orders") <= first)
        check("scaling restarts no pod", release.uids(), pods)
    release.uninstall()


def login_of(release: Release, user: str, authority: str) -> list[str]:
    """The options of a container that mounts a user's Secret."""
    directory = WORK / f"{release.namespace}-{user}"
    directory.mkdir()
    (directory / "ca.crt").write_text(authority)
    (directory / "client.properties").write_text(release.secret(f"loggos-user-{user}")["client.properties"])
    return [f"--volume={directory}:/etc/loggos", "--env=LOGGOS_CLIENT_CONFIG=/etc/loggos/client.properties"]


def secured(release: Release) -> None:
    def state() -> list[object]:
        credentials = release.loggos("registry get /config/users/shop")
        return [release.secret("loggos-secret"), release.secret("loggos-user-shop"), credentials, release.uids()]

    acl = {"user": "shop", "operations": ["read", "write", "delete"], "resource": "topic", "name": "orders*"}
    topics = {"orders": {"partitions": 6, "config": {"retention.ms": 2_592_000_000, "segment.ms": "1d"}}, "kept": {}}
    release.upgrade(secure=True, topics=topics, users={"shop": {}}, acls=[acl], config={"message.max.bytes": 20_000_000})
    check(
        "large numbers arrive",
        "2592000000" in release.loggos("topic describe orders") and "=20000000" in release.loggos("broker describe 0"),
    )
    before, authority = state(), release.loggos("kubernetes authority")
    with release.traffic(*login_of(release, "shop", authority)):
        release.upgrade()
        check("applying twice changes nothing", [release.hook_log("apply"), *state()], ["", *before])
        release.upgrade(replicas=5, topics={"orders": {"partitions": 10}}, acls=[acl | {"operations": ["read", "write"]}])
        check(
            "an ACL is revoked, and no topic deleted",
            "delete" not in release.loggos("acl list") and "kept" in release.loggos("topic list"),
        )
        release.loggos("topic reassign orders")
        check("five brokers hold replicas", release.brokers("orders"), {0, 1, 2, 3, 4})
        release.upgrade(replicas=3)
        check("three hold them again", release.brokers("orders"), {0, 1, 2})

        make_certificate(WORK / "outside", ",".join(f"IP:{node}" for node in ZONES))
        release.kubectl(f"create secret generic outside --from-file={WORK}/outside")
        release.upgrade(external={"type": "NodePort"}, tls={"externalSecret": "outside"})
        release.kubectl("delete --wait=false pvc/data-loggos-1")
        release.kubectl("delete pod/loggos-1")
        release.await_rollout()
        check("a pod with a new volume is the same broker", "loggos-1." in release.loggos("broker describe 1"))

    release.nodes.open_node_ports(release.namespace)
    config = release.secret("loggos-user-shop")["client.properties"].replace("/etc/loggos/ca.crt", f"{WORK}/outside/tls.crt")
    (WORK / "outside.properties").write_text(config)
    outside = ["-F", WORK / "outside.properties", "-b", "127.0.1.1:31090"]
    addresses = [f"{pod['spec']['nodeName']}:{31090 + ordinal}" for ordinal, pod in enumerate(release.pods())]
    check(
        "brokers advertise their node ports",
        [row.split()[1] for row in run(LOGGOS, "broker", "list", *outside).splitlines()[1:]],
        addresses,
    )
    records = sorted(run(LOGGOS, "consume", "orders", "--from", "beginning", "--stop-at-end", *outside).splitlines())
    check("a client outside reads everything", records == sorted(release.records("orders")))

    release.uninstall()
    release.kubectl(f"label --overwrite namespace {release.namespace} {POLICY}=privileged")
    release.kubectl("create secret generic loggos-ca --from-file=ca.crt=/dev/stdin", authority)
    for node in ZONES:
        run(
            "install",
            "-D",
            "-m",
            640,
            "/dev/stdin",
            WORK / node / "var/log/containers/app.log",
            stdin=f"2026-01-01T00:00:00Z stdout F {node}\n",
        )
    release.upgrade(agent={"enabled": True}, topics={"logs": {}})
    check(
        "a new installation has the secrets and the records",
        state()[:3] == before[:3] and records == sorted(release.records("orders")),
    )
    wait_for("the agents", lambda: len(set(release.records("logs"))) == len(ZONES))
    check("an agent ships each node's logs", set(release.records("logs")), set(ZONES))


if __name__ == "__main__":
    scenarios = {scenario.__name__: scenario for scenario in [defaults, single, adoption, secured]}
    with ExitStack() as stack:
        nodes = Nodes(ControlPlane(WORK, stack), WORK, NETWORK, stack)
        try:
            for name in sys.argv[6:] or scenarios:
                scenarios[name](Release(nodes, name))
        except Exception:
            print(run("tail", "-n", 8, *sorted(WORK.glob("*-loggos-*")), WORK / "kube-controller-manager.log"))
            raise
