"""Makes mistakes on a tiered cluster, and judges their undo.

A seed draws the mistakes, the topics' sizes and the restarts during each, while others create and delete topics. It doesn't
fix the processes' timing. Every backed-up record must return, or the undo must fail and say why. Within the limits that
docs/guides/tiered-storage.md states, it may fail only to name offsets that the topic has deleted since. A producer writes all the
while, and each record that it was acknowledged must be in the topic, in the fork, or among those offsets. An undelete
must also return the offsets of a stopped group.
"""

import argparse
import random
import shutil
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "harness"))
import client
from client import Fault
from cluster import LoopbackCluster, start_cluster
from machine import Machine
from mistakes import MISTAKES, Operator
from others import FLOOD_RECORDS, FLOOD_TOPICS, Others

SERVER_FLAGS = [
    *("--threads", "1", "--session-timeout-ms", "4000", "--lease-ms", "1500", "--heartbeat-ms", "300"),
    *("--set", "log.retention.check.interval.ms=500", "--set", "loggos.journal.bytes=16777216"),
    *("--set", "offsets.retention.check.interval.ms=1000"),
]
MISTAKES_PER_SEED = 3
# More snapshots than the cluster keeps for being the newest.
LATER_SNAPSHOTS = 4
# In so many of the seeds, others afterwards delete more topics than there are pins.
FLOOD_SHARE = 0.2
# A topic of this age outlives those of tests, and so is among the longest-lived.
OUTLIVING_SECONDS = 10


def play(cluster: LoopbackCluster, seed: int, cleanup: ExitStack) -> list[str]:
    """Returns the verdict on each undo."""
    draw = random.Random(seed)
    has_flood = draw.random() < FLOOD_SHARE
    is_flood_older = has_flood and draw.random() < 0.5
    mistakes = draw.sample(MISTAKES, MISTAKES_PER_SEED)
    if has_flood and Operator.delete_topic not in mistakes:
        mistakes[0] = Operator.delete_topic

    client.back_up(cluster)
    others = Others(cluster, random.Random(draw.random()))
    older = others.create(FLOOD_TOPICS, FLOOD_RECORDS) if is_flood_older else []

    others.start()
    operator = Operator(cluster, draw, OUTLIVING_SECONDS if has_flood else 0)
    cleanup.callback(operator.stop_producers)
    victims = [mistake(operator) for mistake in mistakes]
    for _ in range(LATER_SNAPSHOTS):
        client.back_up(cluster)
    others.stop()
    if has_flood:
        others.flood(older)

    verdicts = []
    for victim in victims:
        victim.may_be_displaced = is_flood_older and victim.undo[1] == "undelete"
        verdicts.append(f"{victim.name} {operator.judge(victim)}")

    if "panicked at" in cluster.output():
        raise Fault("a server has panicked")
    return verdicts + (["after a flood"] if has_flood else [])


def passes(binary: Path, seed: int) -> bool:
    folder = Path(tempfile.mkdtemp(prefix=f"loggos-undo-{seed}-"))
    machine = Machine(folder)
    try:
        cluster = start_cluster(machine, flags=[*SERVER_FLAGS, "--tier", str(folder / "store")], binary=binary)
        with ExitStack() as cleanup:
            verdicts = play(cluster, seed, cleanup)
    except (Fault, AssertionError) as fault:
        print(f"seed {seed} FAILS: {str(fault).strip()}\n  Its commands, logs and data are in {folder}", flush=True)
        return False
    finally:
        machine.close()

    shutil.rmtree(folder)
    print(f"seed {seed} passes: {'; '.join(verdicts)}", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=lambda path: Path(path).resolve(strict=True))
    parser.add_argument("seed", type=int, nargs="?", default=random.randrange(10**9), help="by default a fresh one")
    parser.add_argument("--seeds", type=int, default=1, help="how many consecutive seeds to run")
    options = parser.parse_args()

    # The servers are ended also when the judge is.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    failures = [seed for seed in range(options.seed, options.seed + options.seeds) if not passes(options.binary, seed)]
    if failures:
        sys.exit(f"replay with: make undo SEED={failures[0]}")


main()
