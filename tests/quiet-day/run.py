"""A healthy day raises no alarm: three secured servers with a tier serve healthy applications, and restart in turn.

No packaged alert may fire. In the calm phases before and after the restarts, `loggos doctor` must exit with 0, and no server,
agent or mirror may warn. `tests/setup --quiet-day` fetches what the run needs. LOGGOS_BINARY names the binary, by default
target/release/loggos. A failed run keeps its logs and data in target/tmp.
"""

import argparse
import functools
import sys
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

sys.path.append(str(Path(__file__).resolve().parents[1] / "interop/applications"))
sys.path.append(str(Path(__file__).resolve().parents[1] / "harness"))
from application import Application, StoppableApplication
from applications import APPLICATIONS
from control import check_that_a_stopped_consumer_is_reported, check_that_alerts_fire
from deployment import Deployment
from judge import Judge
from machine import Machine
from prometheus import Prometheus
from runner import exit_on_signals, passes

Item = TypeVar("Item")
Result = TypeVar("Result")

# After the start and after the restarts, clients reconnect, and programs report what has happened.
SETTLING_SECONDS = 30
MORNING_MINUTES = 2
# Some alerts' conditions hold only after ten minutes without a commit or a snapshot, and groups are sampled up to a minute late.
EVENING_MINUTES = 12


def side_by_side(step: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    """Applications mostly wait, so their steps run at once."""
    pool = ThreadPoolExecutor(len(APPLICATIONS))
    try:
        return list(pool.map(step, items))
    finally:
        pool.shutdown(wait=False)


def run_day(options: argparse.Namespace, machine: Machine) -> None:
    deployment = Deployment(machine)
    applications: list[Application] = side_by_side(lambda name: APPLICATIONS[name](deployment), options.names)
    prometheus = Prometheus(deployment)
    judge = Judge(deployment, prometheus)

    time.sleep(SETTLING_SECONDS)
    judge.watch_calm_phase("the morning", options.morning)

    side_by_side(lambda application: application.before_restarts(), applications)
    deployment.restart_servers_in_turn()
    side_by_side(lambda application: application.after_restarts(), applications)

    time.sleep(SETTLING_SECONDS)
    judge.watch_calm_phase("the evening", options.evening)
    judge.check_whole_day()

    side_by_side(lambda application: application.finish(), applications)
    deployment.check_backup()
    assert not judge.faults, "\n".join(["the day was not quiet:", *judge.faults])

    stoppable = [application for application in applications if isinstance(application, StoppableApplication)]
    stopped_groups = side_by_side(lambda application: application.stop_consumers(), stoppable)
    check_that_a_stopped_consumer_is_reported(deployment, prometheus)
    check_that_alerts_fire(stopped_groups, deployment, prometheus)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"any of {', '.join(APPLICATIONS)}; by default all")
    parser.add_argument("--morning", type=float, default=MORNING_MINUTES, metavar="MINUTES", help="the calm before the restarts")
    parser.add_argument("--evening", type=float, default=EVENING_MINUTES, metavar="MINUTES", help="the calm after the restarts")
    options = parser.parse_args()

    options.names = options.names or list(APPLICATIONS)
    for name in options.names:
        if name not in APPLICATIONS:
            parser.error(f"there is no application '{name}'; there are: {', '.join(APPLICATIONS)}")

    exit_on_signals()
    if not passes("quiet-day", functools.partial(run_day, options)):
        sys.exit(1)


if __name__ == "__main__":
    main()
