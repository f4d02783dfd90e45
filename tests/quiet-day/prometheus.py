"""A real Prometheus, set up as in docs/guides/production.md, which evaluates the packaged rules."""

import json
import secrets
import time
import urllib.parse
from dataclasses import dataclass
from typing import Any

from cluster import BINARY
from deployment import Deployment
from machine import PEERS, REPOSITORY, http

RULES = REPOSITORY / "packaging/monitoring/alerts.yml"

LOGIN = """\
    scheme: https
    tls_config: {{ca_file: {authority}}}
    basic_auth: {{username: prometheus, password_file: loggos.password}}
"""
AGENTS = """\
  - job_name: loggos-agent
    static_configs:
      - targets: {targets}
"""

Labels = dict[str, str]


@dataclass(frozen=True)
class PendingAlert:
    """An alert whose condition has held without a break, but not yet for the rule's `for`."""

    description: str
    since: str


def describe_alert(labels: Labels) -> str:
    omitted = ("__name__", "alertname", "alertstate", "job", "severity")
    details = ", ".join(f"{name}={value}" for name, value in sorted(labels.items()) if name not in omitted)
    return f"{labels['alertname']}{{{details}}}"


class Prometheus:
    def __init__(self, deployment: Deployment) -> None:
        machine = deployment.machine
        self.address = machine.free_address()
        self.began = time.monotonic()
        self.server_targets = [server.http_address for server in deployment.cluster.servers]
        self.targets = {*self.server_targets, *deployment.agent_addresses}

        password = deployment.directory / "loggos.password"
        password.write_text(secrets.token_hex(16))
        deployment.loggos("user", "create", "prometheus", "--metrics", "--password-file", password)

        config = machine.run([BINARY, "generate", "prometheus", ",".join(self.server_targets)])
        config += LOGIN.format(authority=deployment.cluster.servers[0].data_directory / "ca.pem")
        config += AGENTS.format(targets=json.dumps(deployment.agent_addresses))
        (deployment.directory / "scrapes.yml").write_text(config)
        (deployment.directory / "alerts.yml").write_bytes(RULES.read_bytes())

        flags = ["--config.file=scrapes.yml", "--storage.tsdb.path=prometheus", f"--web.listen-address={self.address}"]
        machine.start("prometheus", [PEERS / "prometheus/usr/bin/prometheus", *flags])
        deployment.wait_until("Prometheus is ready", lambda: http(self.address, "/-/ready")[0] == 200)
        deployment.wait_until("Prometheus scrapes all targets", lambda: not self.silent_targets())
        deployment.wait_until("Prometheus evaluates all rules", self.evaluates_all_rules)

    def get(self, path: str) -> Any:
        status, body = http(self.address, f"/api/v1/{path}")
        assert status == 200, f"Prometheus responded to {path} with {status}: {body}"
        return json.loads(body)["data"]

    def series(self, query: str) -> list[Labels]:
        return [row["metric"] for row in self.get(f"query?query={urllib.parse.quote(query)}")["result"]]

    def silent_targets(self) -> set[str]:
        return self.targets - {labels["instance"] for labels in self.series("up == 1")}

    def evaluates_all_rules(self) -> bool:
        health = [rule["health"] for group in self.get("rules")["groups"] for rule in group["rules"]]
        return health == ["ok"] * RULES.read_text().count("- alert: ")

    def pending_alerts(self) -> set[PendingAlert]:
        pending = [alert for alert in self.get("alerts")["alerts"] if alert["state"] == "pending"]
        return {PendingAlert(describe_alert(alert["labels"]), alert["activeAt"]) for alert in pending}

    def fired_alerts(self) -> list[str]:
        """All alerts that have fired since the start."""
        seconds = int(time.monotonic() - self.began) + 1
        return [describe_alert(labels) for labels in self.series(f'last_over_time(ALERTS{{alertstate="firing"}}[{seconds}s])')]
