"""Runs the blocks of docs/guides/production.md as they are printed, and then restores the backup that they made.

The servers, MinIO and Prometheus are real, and so are the users and the files' permissions. `apt`, `sudo` and `systemctl` are the
stand-ins of debian.sh.
"""

import argparse
import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

from blocks import STEP, has_output
from hosts import Host, Network, eventually, isolated, sh

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[1]
GUIDE = (REPOSITORY / "docs/guides/production.md").read_text()
MONITORING = (REPOSITORY / "docs/guides/monitoring.md").read_text()
SERVERS = ["a", "b", "c"]
STORE = "s3://backups/prod?endpoint=http://store:9000"
# The store's keys are the guide's placeholders.
KEY_ID = "YOUR_KEY_ID"
SECRET_KEY = "YOUR_SECRET_KEY"


class Reader:
    def __init__(self, network: Network, options: argparse.Namespace) -> None:
        self.network = network
        # The units' users can't enter the directories of the real programs, so each is mounted where they can.
        network.root.chmod(0o755)
        for name, program in {"loggos": options.binary, "prometheus": options.prometheus}.items():
            (network.root / name).touch()
            sh(f"mount --bind {program} {network.root / name}")

        self.start_store(options.minio)
        for name in SERVERS:
            Host(network, name, has_own_mounts=True).must(f"source {HERE}/debian.sh {network.root} {REPOSITORY}")
        self.first = network.host("a")

    def start_store(self, minio: str) -> None:
        store = self.network.host("store")
        store.must("mkdir -p drive/backups")
        store.must(f"export MINIO_ROOT_USER={KEY_ID} MINIO_ROOT_PASSWORD={SECRET_KEY} MINIO_UPDATE=off MINIO_BROWSER=off")
        store.must(f"{minio} server drive --address :9000 --quiet &")
        eventually("the store is ready", lambda: store.succeeds("curl -sf store:9000/minio/health/cluster"))

    def follow(self) -> None:
        events: dict[str, Callable[[], None]] = {
            "# After about 90 seconds, LoggosBrokerAway fires at http://a:9090/alerts.": lambda: self.await_away(["c:9644"]),
            "# The alert ends.": lambda: self.await_away([]),
        }
        for block in re.findall(r"```console\n(.*?)```", GUIDE, re.S):
            for prompt, command, event, expected in STEP.findall(block):
                print(event or f"{prompt}$ {command}")
                if event:
                    events.pop(event)()
                    continue
                for name in SERVERS if prompt == "each" else [prompt]:
                    self.run(self.network.host(name), command, expected)
        assert not events, f"the guide lacks {list(events)}"

        self.check_ports()
        self.check_signals()
        self.check_logins_are_required()
        self.check_restore()

    def run(self, host: Host, command: str, expected: str) -> None:
        # A member's health lags behind its readiness.
        if command.endswith("coordinator members"):
            eventually("the members are as printed", lambda: has_output(host.must(command), expected))
            return

        printed = host.must(command)
        assert has_output(printed, expected), printed

    def query(self, expression: str) -> list[dict[str, Any]]:
        response = self.first.must(f"curl -sf a:9090/api/v1/query --data-urlencode 'query={expression}'")
        samples: list[dict[str, Any]] = json.loads(response)["data"]["result"]
        return samples

    def await_away(self, instances: list[str]) -> None:
        def firing() -> list[str]:
            alerts = self.query('ALERTS{alertname="LoggosBrokerAway",alertstate="firing"}')
            return [alert["metric"]["instance"] for alert in alerts]

        eventually("Prometheus is ready", lambda: self.first.succeeds("curl -sf a:9090/-/ready"))
        eventually(f"the alert fires for {instances}", lambda: firing() == instances)

    def check_ports(self) -> None:
        listed = set(re.findall(r"^\| (\d+) \|", GUIDE, re.M))
        listening = set(re.findall(r":(\d+) ", self.network.host("b").must("ss -Hltn")))
        assert listening == listed, f"a server listens on {listening}, and the guide lists {listed}"

    def check_signals(self) -> None:
        table = MONITORING.split("## The ten signals to watch")[1].split("\n## ")[0]
        queries = re.findall(r"^\| [^|]+ \| `([^`]+)` \|", table, re.M)
        assert len(queries) == 10, queries

        # A query can have a value without its metric, as `or vector(0)` has.
        known = set(re.findall(r"loggos_\w+", self.first.must("loggos metrics")))
        used = {name.removesuffix("_bucket") for name in re.findall(r"loggos_\w+", table)}
        assert used <= known, used - known

        for expression in queries:
            samples = eventually(f"{expression} has a value", lambda: self.query(expression))
            print(expression, "=", *(sample["value"][1] for sample in samples))

    def check_logins_are_required(self) -> None:
        stranger = self.network.host("store")
        assert stranger.must("curl -sk -o /dev/null -w '%{http_code}' https://a:9644/metrics") == "401"
        assert not stranger.succeeds("loggos topic list --bootstrap a:9092")

    def check_restore(self) -> None:
        """The store and the saved secret are enough to get every record back."""
        self.first.must("sudo loggos tier snapshot")

        drill = self.network.host("drill")
        drill.must(f"export AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={SECRET_KEY} AWS_REGION=us-east-1")
        drill.must(f"loggos serve --secure --secret {self.first.disk}/cluster.secret --tier '{STORE}' &")
        eventually("the empty server is ready", lambda: drill.succeeds("loggos health"))
        drill.must(f"loggos restore '{STORE}' --data-dir loggos-data --read-only")

        records = drill.must("loggos consume orders --from beginning --stop-at-end")
        assert sorted(map(int, records.split())) == list(range(1, 2001)), records
        print("the backup has all 2000 records")


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binary")
parser.add_argument("minio")
parser.add_argument("prometheus")
given = parser.parse_args()
isolated(lambda network: Reader(network, given).follow())
