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
RELEASE = Path("tests/released/last").read_text().strip()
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

    def upgrade(self, flags: str = "", chart: str = CHART, **changes: object) -> None:
        self.helm(f"upgrade --install loggos {chart} -f - {flags}", **changes)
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

    def admitted(self, **changes: object) -> dict[str, Json]:
        """What the API server makes of the rendered chart, by kind and name."""
        manifest = self.helm(f"template loggos {CHART} -f -", **changes)
        printed = self.kubectl("create --dry-run=server -o json -f -", manifest)
        objects = json.loads("[" + printed.replace("\n}\n{", "\n},{") + "]")
        return {f"{one['kind']}/{one['metadata']['name']}": one for one in objects}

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

    def voters(self) -> int:
        return [row.split()[1] for row in self.loggos("coordinator members").splitlines()[1:]].count("voter")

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
    release.await_rollout()
    pods = release.uids()
    release.refuses("the cluster is open", secure=True)
    check("secure=true changes no pod of an open cluster", release.uids(), pods)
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
    # A topic with the default replication factor would grow to both brokers, and then neither could go.
    release.upgrade(voters=1, replicas=2, topics={"orders": {"partitions": 2, "replicationFactor": 1}})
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


def drained_node(release: Release) -> None:
    release.upgrade(replicas=4)
    placed = {pod["metadata"]["name"]: pod["spec"]["nodeName"] for pod in release.pods()}
    voters = {placed[f"loggos-{number}"] for number in range(3)}
    check("each voter has its own node", len(voters), 3)

    def is_unschedulable() -> bool:
        return any("topology spread constraints" in json.dumps(pod["status"]) for pod in release.pods())

    cordoned = " ".join([placed["loggos-0"], *(ZONES.keys() - voters)])
    release.kubectl(f"taint node {cordoned} drained:NoSchedule")
    release.kubectl("delete pod loggos-0")
    wait_for("a voter that waits for a node of its own", is_unschedulable)
    release.kubectl(f"taint node {cordoned} drained:NoSchedule-")
    release.await_rollout()
    release.uninstall()


def named(items: list[Json]) -> dict[str, Json]:
    return {item["name"]: item for item in items}


def adapted(release: Release) -> None:
    """Starts no pod."""
    spec = release.admitted(storage={"logVolumes": 2, "journalSize": "2Gi"})["StatefulSet/loggos"]["spec"]
    claims = [claim["metadata"]["name"] for claim in spec["volumeClaimTemplates"]]
    check("each volume has a claim", claims, ["data", "logs1", "journal"])
    flags = {"--log-dirs=/data/broker,/logs1/broker", "--journal-dir=/journal"}
    check("the server uses them", flags <= set(spec["template"]["spec"]["containers"][0]["args"]))

    container = {
        "name": "loggos",
        "imagePullPolicy": "Always",
        "env": [{"name": "LOGGOS_RACK", "value": "r"}],
        "volumeMounts": [{"name": "extra", "mountPath": "/extra"}],
    }
    affinity = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": {}}]}
    template = {
        "metadata": {"labels": {"team": "data"}, "annotations": {"mesh": "on"}},
        "spec": {
            "affinity": {"nodeAffinity": affinity},
            "securityContext": {"runAsUser": 1000650000},
            "containers": [{"name": "proxy", "image": "proxy"}, container],
            "volumes": [{"name": "extra", "emptyDir": {}}],
        },
    }
    zone_spread = {"topologyKey": "topology.kubernetes.io/zone", "$patch": "delete"}
    objects = release.admitted(
        secure=True,
        external={"type": "NodePort"},
        podTemplate=template,
        servers={"podTemplate": {"spec": {"topologySpreadConstraints": [zone_spread]}}},
        hooks={"podTemplate": {"metadata": {"annotations": {"mesh": "off"}}}},
        agent={"enabled": True, "podTemplate": {"spec": {"affinity": None}}},
    )
    owners = ["StatefulSet/loggos", "Job/loggos-drain", "Job/loggos-apply", "DaemonSet/loggos-agent"]
    pods = [objects[owner]["spec"]["template"] for owner in owners]
    for owner, pod in zip(owners, pods, strict=True):
        own = pod["spec"]["containers"][0]
        found = [pod["metadata"]["labels"]["team"], own["imagePullPolicy"], pod["spec"]["securityContext"]["runAsUser"]]
        check(f"{owner} takes the template", found, ["data", "Always", 1000650000])
        mounts, volumes = named(own["volumeMounts"]).keys(), named(pod["spec"]["volumes"]).keys()
        check(f"{owner} has its own volumes and the added one", {"extra"} < mounts and {"extra"} < volumes)

    server, drain, _, agent = (pod["spec"] for pod in pods)
    check("hooks have their own annotation", [pod["metadata"]["annotations"]["mesh"] for pod in pods], ["on", "off", "off", "on"])
    check("affinities are merged, and null removes one", [len(server["affinity"]), "affinity" in agent], [2, False])
    check("an item can be deleted", len(server["topologySpreadConstraints"]), 1)
    check("a variable is replaced", named(server["containers"][0]["env"])["LOGGOS_RACK"], container["env"][0])
    check("a server gets the sidecar", list(named(server["containers"])), ["loggos", "proxy"])
    check(
        "no sidecar keeps a hook running", [len(drain["containers"]), drain["initContainers"][0]["restartPolicy"]], [1, "Always"]
    )
    usual = {f"app.kubernetes.io/{key}" for key in ["name", "instance", "component", "part-of", "managed-by"]}
    check("all have the usual labels", all(usual <= one["metadata"]["labels"].keys() for one in [*objects.values(), *pods]))

    release.refuses("selects the pods", podTemplate={"metadata": {"labels": {"app.kubernetes.io/name": "loggos"}}})
    release.refuses("selects the pods", podTemplate={"metadata": {"labels": None}})
    release.refuses("has no image", podTemplate={"spec": {"containers": [{"name": "server"}]}})
    release.refuses("can't be removed", podTemplate={"spec": {"containers": [{"name": "loggos", "$patch": "delete"}]}})
    release.refuses("needs name", podTemplate={"spec": {"volumes": [{"emptyDir": {}}]}})
    release.refuses("labels", podTemplate={"labels": {"team": "data"}})
    release.refuses("into config", env=[{"name": "LOGGOS_SET", "value": "num.partitions=2"}])

    values = {"secure": True, "generateSecrets": False, "users": {"shop": {}}, "agent": {"enabled": True}}
    first, second = (release.helm(f"template loggos {CHART} -f -", **values) for _ in range(2))
    check("without generateSecrets, renderings are equal and have no Secret", first == second and "kind: Secret" not in first)

    release.refuses("agent.topic", agent={"enabled": True, "config": "topic = 'other'"})
    config = "[[files]]\npaths = ['/var/log/containers/*.log']\nexclude = ['private.log']\n"
    agent = release.admitted(agent={"enabled": True, "config": config})["DaemonSet/loggos-agent"]
    arguments = agent["spec"]["template"]["spec"]["containers"][0]["args"]
    check("a config's files replace the paths", arguments[-1], "--config=/etc/loggos-agent/agent.toml")


def growth(release: Release) -> None:
    """From the released chart with one server to five voters, and from six brokers back to five."""
    run("git", "archive", "--output", WORK / "released.tar", RELEASE, CHART)
    run("tar", "-xf", WORK / "released.tar", "-C", WORK)
    release.upgrade(chart=str(WORK / CHART), voters=1, replicas=1, topics={"orders": {"partitions": 6}})
    with release.traffic():
        release.helm(f"upgrade loggos {CHART} --reuse-values")
        release.await_rollout()
        check("the released chart is upgraded", release.pods()[0]["metadata"]["labels"]["app.kubernetes.io/instance"], "loggos")

        release.upgrade(voters=3, replicas=3, podTemplate={"metadata": {"labels": {"team": "data"}}})
        check("one voter grows to three", release.voters(), 3)
        wait_for("the topic's growth", lambda: release.brokers("orders") == {0, 1, 2})
        release.refuses("can only grow", voters=1)

        release.upgrade(replicas=6)
        release.loggos("balance --execute")
        check("the balancer fills new pods", release.brokers("orders"), set(range(6)))
        release.upgrade(voters=5, replicas=5)
        check("two brokers become voters, and one is drained", (release.voters(), release.brokers("orders")), (5, set(range(5))))
    release.uninstall()


def secured_growth(release: Release) -> None:
    acl = {"user": "shop", "operations": ["write"], "resource": "topic", "name": "orders"}
    release.upgrade(secure=True, voters=1, replicas=2, topics={"orders": {"partitions": 2}}, users={"shop": {}}, acls=[acl])
    with release.traffic(*login_of(release, "shop", release.loggos("kubernetes authority"))):
        release.upgrade(voters=3, replicas=3, generateSecrets=False)
        check("a broker and a new pod become voters of a secured cluster", release.voters(), 3)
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
    shipped = map(json.loads, release.loggos("consume logs --stop-at-end --json").splitlines())
    check("the host is the node", all(dict(record["headers"])["host"] == record["value"] for record in shipped))


if __name__ == "__main__":
    scenarios = {
        scenario.__name__: scenario
        for scenario in [adapted, defaults, drained_node, single, growth, secured_growth, adoption, secured]
    }
    with ExitStack() as stack:
        nodes = Nodes(ControlPlane(WORK, stack), WORK, NETWORK, stack)
        try:
            for name in sys.argv[6:] or scenarios:
                scenarios[name](Release(nodes, name.replace("_", "-")))
        except Exception:
            print(run("tail", "-n", 8, *sorted(WORK.glob("*-loggos-*")), WORK / "kube-controller-manager.log"))
            raise
