"""Runs the blocks of docs/guides/backups.md as they are printed, with a real ZooKeeper."""

import argparse
import re
from pathlib import Path

from blocks import STEP, has_output
from hosts import Host, Network, eventually, isolated

GUIDE = (Path(__file__).resolve().parents[2] / "docs/guides/backups.md").read_text()
# The times and numbers of snapshots vary.
SNAPSHOT = re.compile(r"\d+ of \d{4}-[\d-]+ [\d:]+ UTC")
ZOO_CFG = r"dataDir=/var/lib/zookeeper\nclientPort=2181\nadmin.enableServer=false\ntickTime=500\n"
# Stands in for ZooKeeper's script, which the jars lack.
ZK_SERVER = """zkServer.sh() {{
  if [ $1 = start ]; then
    {java} org.apache.zookeeper.server.ZooKeeperServerMain zoo.cfg >>zookeeper.log 2>&1 &
    until (: </dev/tcp/zk/2181) 2>/dev/null; do sleep 0.2; done
  else
    kill $!; wait
  fi
}}"""


def new_host(network: Network, name: str) -> Host:
    host = Host(network, name, has_own_mounts=True)
    host.must("mount -t tmpfs volumes /mnt && mount -t tmpfs system /var/lib && mkdir /mnt/a /mnt/b")
    return host


def run(host: Host, command: str, expected: str) -> None:
    print(f"{host.name}$ {command}")
    printed = host.must(command)
    if command.endswith("&") and expected:
        # The reader waits for the banner.
        eventually("the server is ready", lambda: host.succeeds("loggos health"))
    assert has_output(printed, SNAPSHOT.sub("…", expected)), printed


def restore_last_night(host: Host) -> None:
    """The store's snapshots are seconds old."""
    run(host, "loggos serve --tier /mnt/history --data-dir /var/lib/loggos &", "…")
    (script,) = re.findall(r"```sh\n(.*?)```", GUIDE, re.S)
    for command in script.replace("12h", "1s").splitlines():
        run(host, command, "")
    run(host, "loggos consume orders --stop-at-end | wc -l", "1000")
    run(host, "kill $!; wait", "")


def follow(network: Network, options: argparse.Namespace) -> None:
    network.install(options.binary)
    hosts = {prompt: new_host(network, prompt or "tiered") for prompt in ["", "a", "b", "zk"]}
    hosts["zk"].must(f"printf '{ZOO_CFG}' >zoo.cfg")
    hosts["zk"].must(ZK_SERVER.format(java=options.java))

    for block in re.findall(r"```console\n(.*?)```", GUIDE, re.S):
        for prompt, command, _, expected in STEP.findall(block):
            run(hosts[prompt], command, expected)
    restore_last_night(hosts[""])


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binary")
parser.add_argument("java", help="the command that runs Java with ZooKeeper's jars")
given = parser.parse_args()
isolated(lambda network: follow(network, given))
