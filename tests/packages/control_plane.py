"""A real etcd, API server, controller manager and scheduler on loopback."""

import json
import os
import secrets
import ssl
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "harness"))
from ports import free_port

Json = dict[str, Any]
CONTROLLERS = "statefulset,job,daemonset,garbagecollector,serviceaccount,persistentvolume-binder,pvc-protection,disruption"


def run(*command: object, stdin: str = "") -> str:
    done = subprocess.run(list(map(str, command)), input=stdin, capture_output=True, text=True, check=False, timeout=900)
    if done.returncode:
        raise ChildProcessError(f"{' '.join(map(str, command))}:\n{done.stdout}{done.stderr}")
    return done.stdout


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline, cause = time.monotonic() + 400, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError as error:
            cause = error
        time.sleep(1)
    raise TimeoutError(what) from cause


class ControlPlane:
    """Points KUBECONFIG at itself. Its processes end with `stack`."""

    def __init__(self, work: Path, stack: ExitStack) -> None:
        def start(line: str) -> None:
            with open(work / f"{line.split()[0]}.log", "wb") as log:
                process = stack.enter_context(subprocess.Popen(line.split(), cwd=work, stdout=log, stderr=log))
            stack.callback(process.kill)

        api, client, peer = free_port(), free_port(), free_port()
        etcd, self.url, self.token = f"http://127.0.0.1:{client}", f"https://127.0.0.1:{api}", secrets.token_hex()
        (work / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        make_certificate(work / "api", "IP:127.0.0.1")
        self.tls = ssl.create_default_context(cafile=work / "api/tls.crt")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": "api/tls.crt"}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (work / "kubeconfig").write_text(json.dumps(config))
        for name in [name for name in os.environ if name.startswith("HELM_")]:
            del os.environ[name]
        os.environ.update(KUBECONFIG=str(work / "kubeconfig"), KUBECACHEDIR=str(work / "cache"))
        start(f"etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} --listen-peer-urls http://127.0.0.1:{peer}")
        start(f"""kube-apiserver --etcd-servers {etcd} --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port {api}
            --endpoint-reconciler-type none --tls-cert-file api/tls.crt --tls-private-key-file api/tls.key --token-auth-file tokens
            --service-account-key-file api/tls.crt --service-account-signing-key-file api/tls.key --service-account-issuer test
            --service-cluster-ip-range 10.0.0.0/24 --disable-admission-plugins TaintNodesByCondition
            --feature-gates PodTopologyLabelsAdmission=true""")
        wait_for("the API server", lambda: self.request("GET", "namespaces/default"))
        shared = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
        start(f"kube-controller-manager {shared} --controllers {CONTROLLERS}")
        start(f"kube-scheduler {shared}")

    def request(self, method: str, path: str, body: Json | None = None) -> Json:
        """A relative path is one of the core API."""
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        url = self.url + (path if path.startswith("/") else f"/api/v1/{path}")
        request = urllib.request.Request(url, json.dumps(body).encode() if body else None, headers, method=method)
        with urllib.request.urlopen(request, context=self.tls, timeout=60) as response:
            return json.load(response)


def make_certificate(directory: Path, names: str) -> None:
    """A self-signed tls.crt and its tls.key."""
    directory.mkdir()
    options = f"-x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=test -addext subjectAltName={names}"
    run("openssl", "req", *options.split(), "-keyout", directory / "tls.key", "-out", directory / "tls.crt")
