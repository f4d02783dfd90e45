"""Follows the operators' guides on named hosts with default ports, as root. A story is a cluster, and the sections that it goes through."""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from guides import REPOSITORY
from hosts import Network, isolated
from reader import Reader
from stories import backups, layouts, moving, procedures, production, security, zookeeper

Story = Callable[[Reader], None]

# The tests in tests/e2e/ensemble/procedures_as_root.rs run these.
IN_TESTS: dict[str, Story] = {
    "procedures": procedures.from_one_server,
    "production": production.whole_path,
    "backups": backups.backups,
    "upgraded": procedures.after_an_upgrade,
}
# `make procedures` runs these.
LONG: dict[str, Story] = {
    "addresses": procedures.from_one_server,
    "packaged": production.procedures_under_systemd,
    "shrink": procedures.down_to_two,
    "eighth": layouts.broker_alone,
    "witness": layouts.witness,
    "separate": layouts.separate_coordinator,
    "ran-alone": layouts.servers_that_ran_alone,
    "files": backups.cluster_from_files,
    "disks": backups.disks,
    "securing": security.running_cluster,
    "own-secret": security.own_secret,
    "certificates": security.own_certificates,
    "zookeeper": zookeeper.come_and_leave,
    "secure-zookeeper": zookeeper.secured,
    "mirror": moving.mirror,
    "secured-mirror": moving.secured_mirror,
    "migrate": moving.migrate,
    "import": moving.import_kafka,
}
STORIES = IN_TESTS | LONG


def follow(network: Network, story: Story, options: argparse.Namespace) -> None:
    reader = Reader(network, options.binary, options.peers.resolve())
    story(reader)
    if reader.application.records:
        reader.application.check()


def follow_each(names: list[str], options: argparse.Namespace) -> int:
    """Runs each story in namespaces of its own, and prints the transcripts of those that fail."""
    failures = 0
    for name in names:
        began = time.monotonic()
        command = [sys.executable, "-B", __file__, options.binary, name, "--peers", options.peers]
        outcome = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        if outcome.returncode:
            failures += 1
            print(outcome.stdout)
        print(f"{'FAILED' if outcome.returncode else 'ok':7} {name}, {time.monotonic() - began:.0f} s", flush=True)
    return 1 if failures else 0


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("binary")
parser.add_argument("stories", nargs="*", metavar="story", help=f"some of {', '.join(STORIES)}; by default the long run's")
parser.add_argument("--peers", type=Path, default=Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target")) / "peers")
given = parser.parse_args()
if unknown := set(given.stories) - set(STORIES):
    parser.error(f"there is no story {', '.join(unknown)}")

if len(given.stories) != 1:
    sys.exit(follow_each(given.stories or list(LONG), given))
isolated(lambda network: follow(network, STORIES[given.stories[0]], given), has_names=given.stories != ["addresses"])
