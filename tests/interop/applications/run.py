"""Runs the applications of docs/guides/works-with.md on real servers, one at a time, each over a failover.

`tests/setup --applications` fetches them. LOGGOS_BINARY names the binary, by default target/release/loggos.
A failed run keeps its logs and data in target/tmp.
"""

import argparse
import contextlib
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable
from pathlib import Path

import debezium
import mirror_maker
import patroni
import spark
import spring
from machine import TARGET, Machine

APPLICATIONS: dict[str, Callable[[Machine], None]] = {
    "debezium": debezium.run,
    "spark": spark.run,
    "spring": spring.run,
    "mirror-maker": mirror_maker.run,
    "patroni": patroni.run,
}


def passes(name: str) -> bool:
    print(f"--- {name}", flush=True)
    (TARGET / "tmp").mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=TARGET / "tmp"))

    try:
        with contextlib.closing(Machine(directory)) as machine:
            APPLICATIONS[name](machine)
    except Exception:
        traceback.print_exc()
        print(f"{name} FAILED; its logs are in {directory}", flush=True)
        return False

    shutil.rmtree(directory)
    print(f"{name} passed", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"any of {', '.join(APPLICATIONS)}; by default all")
    names = parser.parse_args().names or list(APPLICATIONS)
    for name in names:
        if name not in APPLICATIONS:
            parser.error(f"there is no application '{name}'; there are: {', '.join(APPLICATIONS)}")

    # The servers are in process groups of their own, so only an orderly exit ends them.
    for ending in signal.SIGTERM, signal.SIGHUP:
        signal.signal(ending, lambda *_: sys.exit("terminated"))

    failed = [name for name in names if not passes(name)]
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
