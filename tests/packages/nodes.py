"""Stands in for the kubelets and kube-proxy: runs each scheduled pod in podman, and forwards node ports."""

import base64
import os
import re
import select
import socket
import subprocess
import threading
import traceback
import urllib.request
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path

from control_plane import ControlPlane, Json, run

# A node's name is its address.
ZONES = {"127.0.1.1": "a", "127.0.1.2": "a", "127.0.1.3": "b", "127.0.1.4": "c"}


class Nodes:
    def __init__(self, api: ControlPlane, work: Path, network: str, stack: ExitStack) -> None:
        self.api, self.work, self.network = api, work, network
        self.pods: dict[str, Json] = {}
        self.threads: dict[str, threading.Thread] = {}
        self.stopping = threading.Event()
        for node, zone in ZONES.items():
            labels = {"kubernetes.io/hostname": node, "kubernetes.io/os": "linux", "topology.kubernetes.io/zone": zone}
            capacity = {"cpu": "16", "memory": "16Gi", "pods": "99"}
            api.request("POST", "nodes", {"metadata": {"name": node, "labels": labels}, "status": {"capacity": capacity}})
        for number in range(30):
            # Like a fresh file system under fsGroup.
            path = work / f"volume-{number}"
            run("install", "-d", "-g", 999, "-m", 2775, path)
            (path / "lost+found").mkdir(0o700)
            spec = {"capacity": {"storage": "1Ti"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": str(path)}}
            api.request("POST", "persistentvolumes", {"metadata": {"name": path.name}, "spec": spec})
        self.watcher = threading.Thread(target=self.watch)
        self.watcher.start()
        stack.callback(self.stop)

    def stop(self) -> None:
        self.stopping.set()
        self.watcher.join()
        for thread in self.threads.values():
            thread.join()

    def container(self, namespace: str, pod: str) -> str:
        return f"{self.network}-{namespace}-{pod}"

    def log(self, pod: Json) -> Path:
        return self.work / "{namespace}-{name}.log".format(**pod["metadata"])

    def watch(self) -> None:
        while not self.stopping.wait(0.5):
            for pod in self.api.request("GET", "pods?fieldSelector=spec.nodeName!=")["items"]:
                uid = pod["metadata"]["uid"]
                self.pods[uid] = pod
                if uid not in self.threads:
                    self.threads[uid] = threading.Thread(target=self.keep, args=[uid])
                    self.threads[uid].start()

    def is_wanted(self, uid: str) -> bool:
        return not self.stopping.wait(0.5) and "deletionTimestamp" not in self.pods[uid]["metadata"]

    def keep(self, uid: str) -> None:
        """Runs a pod until it ends or is deleted."""
        pod = self.pods[uid]
        path = "namespaces/{namespace}/pods/{name}".format(**pod["metadata"])
        while self.is_wanted(uid):
            try:
                code = self.run_container(pod, path)
            except OSError:
                # As for a Secret that doesn't exist yet.
                self.log(pod).with_suffix(".error").write_text(traceback.format_exc())
                continue
            if pod["spec"]["restartPolicy"] == "Never":
                ended = {"name": pod["spec"]["containers"][0]["name"], "state": {"terminated": {"exitCode": code}}}
                status = {"phase": "Failed" if code else "Succeeded", "containerStatuses": [ended]}
                self.api.request("PATCH", f"{path}/status", {"status": status})
                return
        if not self.stopping.is_set():
            self.api.request("DELETE", f"{path}?gracePeriodSeconds=0")

    def run_container(self, pod: Json, path: str) -> int:
        name = self.container(pod["metadata"]["namespace"], pod["metadata"]["name"])
        probe, address, reported = pod["spec"]["containers"][0].get("readinessProbe"), "", None
        run("podman", "create", "--name", name, *self.options(pod))
        with open(self.log(pod), "ab") as log:
            process = subprocess.Popen(["podman", "start", "-a", name], stdout=log, stderr=log)
        try:
            while self.is_wanted(pod["metadata"]["uid"]) and process.poll() is None:
                if probe and not address:
                    address = run(
                        "podman", "inspect", "-f", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", name
                    ).strip()
                    continue
                is_ready = bool(probe) and responds(f"http://{address}:9644{probe['httpGet']['path']}")
                if is_ready != reported:
                    ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": datetime.now(UTC).isoformat()}
                    status = {"phase": "Running", "podIP": address, "conditions": [ready]}
                    self.api.request("PATCH", f"{path}/status", {"status": status})
                    reported = is_ready
        finally:
            run(
                "podman",
                "rm",
                "-f",
                "-v",
                "-t",
                0 if self.stopping.is_set() else pod["spec"]["terminationGracePeriodSeconds"],
                name,
            )
        return process.wait()

    def options(self, pod: Json) -> list[str]:
        """The pod as arguments of `podman create`."""
        metadata, spec = pod["metadata"], pod["spec"]
        (container,) = spec["containers"]
        fields = {f"metadata.labels['{key}']": value for key, value in metadata["labels"].items()}
        fields |= {
            "metadata.name": metadata["name"],
            "metadata.namespace": metadata["namespace"],
            "spec.nodeName": spec["nodeName"],
            "status.hostIP": spec["nodeName"],
        }
        env: dict[str, str] = {}

        def expand(text: str) -> str:
            return re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], text)

        for variable in container.get("env", []):
            match variable.get("valueFrom"):
                case {"fieldRef": field}:
                    env[variable["name"]] = fields.get(field["fieldPath"], "")
                case {"configMapKeyRef": key}:
                    env[variable["name"]] = self.data(metadata["namespace"], "configMap", key["name"])[key["key"]]
                case _:
                    env[variable["name"]] = expand(variable["value"])
        options = [f"--network={self.network}", f"--hostname={metadata['name']}", "--no-healthcheck", "--cap-drop=ALL"]
        options += ["--read-only", "--read-only-tmpfs=false", "--user={runAsUser}:{runAsGroup}".format(**spec["securityContext"])]
        options += [f"--env={key}={value}" for key, value in env.items()]
        if "subdomain" in spec:
            domain = f"{spec['subdomain']}.{metadata['namespace']}.svc"
            options += [f"--network-alias={domain}", f"--network-alias={metadata['name']}.{domain}"]
        volumes = {volume["name"]: self.volume(pod, volume) for volume in spec["volumes"]}
        for mount in container["volumeMounts"]:
            options.append(f"--volume={volumes[mount['name']]}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}")
        return [*options, "--pull=never", container["image"], *map(expand, container.get("args", []))]

    def data(self, namespace: str, kind: str, name: str) -> dict[str, str]:
        data = self.api.request("GET", f"namespaces/{namespace}/{kind.lower()}s/{name}")["data"]
        return {key: base64.b64decode(value).decode() if kind == "secret" else value for key, value in data.items()}

    def volume(self, pod: Json, volume: Json) -> Path:
        namespace, directory = pod["metadata"]["namespace"], self.work / pod["metadata"]["uid"] / volume["name"]
        match volume:
            case {"persistentVolumeClaim": {"claimName": claim}}:
                return (
                    self.work
                    / self.api.request("GET", f"namespaces/{namespace}/persistentvolumeclaims/{claim}")["spec"]["volumeName"]
                )
            case {"hostPath": {"path": path}}:
                directory, sources = self.work / (pod["spec"]["nodeName"] + path), []
            case {"secret": {"secretName": name}}:
                sources = [{"secret": {"name": name}}]
            case _:
                sources = volume["projected"]["sources"]
        os.makedirs(directory, exist_ok=True)
        for kind, source in (item for one in sources for item in one.items()):
            data = self.data(namespace, kind, source["name"])
            for item in source.get("items", [{"key": key, "path": key} for key in data]):
                (directory / item["path"]).parent.mkdir(exist_ok=True)
                (directory / item["path"]).write_text(data[item["key"]])
        return directory

    def open_node_ports(self, namespace: str) -> None:
        """Serves the namespace's node ports on every node, until this process ends."""

        def forward(client: socket.socket, spec: Json) -> None:
            selector = ",".join(map("=".join, spec["selector"].items()))
            with client, suppress(OSError, LookupError):
                pod = self.api.request("GET", f"namespaces/{namespace}/pods?labelSelector={selector}")["items"][0]
                with socket.create_connection((pod["status"]["podIP"], spec["ports"][0]["targetPort"]), 10) as server:
                    while data := (source := select.select([client, server], [], [])[0][0]).recv(65536):
                        (server if source is client else client).sendall(data)

        def accept(listener: socket.socket, spec: Json) -> None:
            while True:
                threading.Thread(target=forward, args=[listener.accept()[0], spec], daemon=True).start()

        for service in self.api.request("GET", f"namespaces/{namespace}/services?fieldSelector=spec.type=NodePort")["items"]:
            for node in ZONES:
                listener = socket.create_server((node, service["spec"]["ports"][0]["nodePort"]))
                threading.Thread(target=accept, args=[listener, service["spec"]], daemon=True).start()


def responds(url: str) -> bool:
    with suppress(OSError), urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=5):
        return True
    return False
