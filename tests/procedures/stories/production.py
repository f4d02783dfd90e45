"""The cluster of docs/guides/production.md.

The servers, MinIO and Prometheus are real, and so are the users and the files' permissions. `apt`, `sudo` and `systemctl` are the
stand-ins of debian.sh.
"""

import json
import re
import shutil
from typing import Any

import guides
from hosts import Host, eventually, sh
from reader import Reader
from traffic import Application, LockUsers

from stories import procedures

SERVERS = "a,b,c"
STORE = "s3://backups/prod?endpoint=http://store:9000"
# The store's keys are the guide's placeholders.
KEY_ID = "YOUR_KEY_ID"
SECRET_KEY = "YOUR_SECRET_KEY"
CONFIG = "/etc/loggos/loggos.toml"


def make_debian(reader: Reader, host: Host) -> None:
    host.must(f"source {guides.REPOSITORY}/tests/procedures/debian.sh {reader.network.root} {guides.REPOSITORY}")


def start(reader: Reader) -> None:
    # The units' users can't enter the directories of the real programs, so each is mounted where they can.
    root = reader.network.root
    root.chmod(0o755)
    for name, program in {"loggos": reader.binary, "prometheus": reader.peers / "prometheus/usr/bin/prometheus"}.items():
        (root / name).unlink(missing_ok=True)
        (root / name).touch()
        sh(f"mount --bind {program} {root / name}")

    store = reader.network.host("store")
    store.must("mkdir -p drive/backups")
    store.must(f"export MINIO_ROOT_USER={KEY_ID} MINIO_ROOT_PASSWORD={SECRET_KEY} MINIO_UPDATE=off MINIO_BROWSER=off")
    store.must(f"{reader.peers}/minio/bin/minio server drive --address :9000 --quiet &")
    eventually("the store is ready", lambda: store.succeeds("curl -sf store:9000/minio/health/cluster"))

    for host in reader.hosts(SERVERS):
        make_debian(reader, host)

    # The guide counts the records of `orders`.
    reader.application = Application("traffic")
    reader.user_flags = ""
    reader.read("production.md#start-three-servers", on=SERVERS)
    reader.read("production.md#connect-an-application")
    reader.read("production.md#check-the-backup")


def whole_path(reader: Reader) -> None:
    start(reader)
    first = reader.host("a")
    reader.read("production.md#add-alerts")
    alerts = {
        "# After about 90 seconds, LoggosBrokerAway fires at http://a:9090/alerts.": lambda: await_away(first, ["c:9644"]),
        "# The alert ends.": lambda: await_away(first, []),
    }
    reader.read("production.md#make-an-alert-fire", events=alerts)

    check_ports(reader.host("b"))
    check_signals(first)
    check_logins_are_required(reader.host("store"))
    check_restore(first, reader.host("drill"))


def query(host: Host, expression: str) -> list[dict[str, Any]]:
    response = host.must(f"curl -sf a:9090/api/v1/query --data-urlencode 'query={expression}'")
    samples: list[dict[str, Any]] = json.loads(response)["data"]["result"]
    return samples


def await_away(host: Host, instances: list[str]) -> None:
    def firing() -> list[str]:
        alerts = query(host, 'ALERTS{alertname="LoggosBrokerAway",alertstate="firing"}')
        return [alert["metric"]["instance"] for alert in alerts]

    eventually("Prometheus is ready", lambda: host.succeeds("curl -sf a:9090/-/ready"))
    eventually(f"the alert fires for {instances}", lambda: firing() == instances)


def check_ports(server: Host) -> None:
    listed = set(re.findall(r"^\| (\d+) \|", guides.text("production.md#open-the-ports"), re.M))
    listening = set(re.findall(r":(\d+) ", server.must("ss -Hltn")))
    assert listening == listed, f"a server listens on {listening}, and the guide lists {listed}"


def check_signals(host: Host) -> None:
    table = guides.text("monitoring.md#the-ten-signals-to-watch")
    queries = re.findall(r"^\| [^|]+ \| `([^`]+)` \|", table, re.M)
    assert len(queries) == 10, queries

    # A query can have a value without its metric, as `or vector(0)` has.
    known = set(re.findall(r"loggos_\w+", host.must("loggos metrics")))
    used = {name.removesuffix("_bucket") for name in re.findall(r"loggos_\w+", table)}
    assert used <= known, used - known

    for expression in queries:
        samples = eventually(f"{expression} has a value", lambda: query(host, expression))
        print(expression, "=", *(sample["value"][1] for sample in samples))


def check_logins_are_required(stranger: Host) -> None:
    assert stranger.must("curl -sk -o /dev/null -w '%{http_code}' https://a:9644/metrics") == "401"
    assert not stranger.succeeds("loggos topic list --bootstrap a:9092")


def check_restore(server: Host, drill: Host) -> None:
    """The store and the saved secret are enough to get every record back."""
    server.must("sudo loggos tier snapshot")
    server.must("scp cluster.secret drill:")

    drill.must(f"export AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={SECRET_KEY} AWS_REGION=us-east-1")
    drill.must(f"loggos serve --secure --secret cluster.secret --tier '{STORE}' &")
    eventually("the empty server is ready", lambda: drill.succeeds("loggos health"))
    drill.must(f"loggos restore '{STORE}' --data-dir loggos-data --read-only")

    records = drill.must("loggos consume orders --from beginning --stop-at-end")
    assert sorted(map(int, records.split())) == list(range(1, 2001)), records
    print("the backup has all 2000 records")


def procedures_under_systemd(reader: Reader) -> None:
    """The procedures, as the table at the top of their page translates them for packaged, secured servers."""
    start(reader)
    first = reader.host("a")
    check_before_upgrade(first)

    secret = reader.network.root / "cluster.secret"
    shutil.copy(first.disk / "cluster.secret", secret)
    shutil.chown(secret, 101)

    def install(host: Host) -> None:
        make_debian(reader, host)
        for step in guides.steps("production.md#start-three-servers"):
            if isinstance(step, guides.Command) and re.match(r"sudo (apt|tee|install) ", step.text):
                host.must(step.text)

    def type_command(host: Host, command: str) -> str:
        if start := re.fullmatch(r"loggos serve --([\w-]+) (\w+) &", command):
            host.must(f"sed -i -E '/^(servers|join|peer-advertise|secret) /d' {CONFIG}")
            host.must(f"""printf '%s\\n' '{start[1]} = "{start[2]}"' 'secret = "{secret}"' >>{CONFIG}""")
            return host.must("sudo systemctl start loggos")
        if command == "kill $!; wait":
            return host.must("sudo systemctl stop loggos")
        if "coordinator recover" in command:
            # It refuses root, and prints the line to type instead.
            _, refusal = host.run(f"sudo {command}")
            return host.must(refusal[refusal.index("sudo -u") :].strip())
        return host.must(command)

    first.must("loggos registry user create app --path /app --certificate")
    files = shutil.copytree(first.disk / "app-registry", reader.network.root / "app-registry")
    tls = {"use_ssl": True, "ca": f"{files}/ca.pem", "certfile": f"{files}/client.pem", "keyfile": f"{files}/client.pem"}
    reader.lock_users = LockUsers(reader.network, tls)

    reader.on_new_host = install
    reader.type_command = type_command
    procedures.care_for(reader, lambda host: host.must("rm -r /var/lib/loggos"))


def check_before_upgrade(server: Host) -> None:
    """The first step of an upgrade passes the server's file, and refuses one that the server would."""
    (command,) = [code for code in guides.quoted("../UPGRADING.md#steps") if "config check" in code and "store.env" in code]
    assert "These settings are valid" in server.must(command), f"`{command}` doesn't read {CONFIG}"

    server.must(f"echo 'a-key-of-another-release = 1' >>{CONFIG}")
    assert server.run(command)[0] == 2
    server.must(f"sed -i '$d' {CONFIG}")
