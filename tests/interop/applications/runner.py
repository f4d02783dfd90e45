"""Runs the checks that the command line names, each on a machine of its own."""

import argparse
import contextlib
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable, Mapping
from pathlib import Path

from machine import TARGET, Machine

Check = Callable[[Machine], None]


def passes(name: str, check: Check) -> bool:
    print(f"--- {name}", flush=True)
    (TARGET / "tmp").mkdir(parents=True, exist_ok=True)
    directory = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=TARGET / "tmp"))

    try:
        with contextlib.closing(Machine(directory)) as machine:
            check(machine)
    except Exception:
        traceback.print_exc()
        print(f"{name} FAILED; its logs are in {directory}", flush=True)
        return False

    shutil.rmtree(directory)
    print(f"{name} passed", flush=True)
    return True


def exit_on_signals() -> None:
    """The servers are in process groups of their own, so only an orderly exit ends them."""
    for ending in signal.SIGTERM, signal.SIGHUP:
        signal.signal(ending, lambda *_: sys.exit("terminated"))


def main(description: str, checks: Mapping[str, Check], defaults: list[str]) -> None:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"any of {', '.join(checks)}; by default {', '.join(defaults)}")
    names = parser.parse_args().names or defaults
    for name in names:
        if name not in checks:
            parser.error(f"there is no check '{name}'; there are: {', '.join(checks)}")

    exit_on_signals()
    failed = [name for name in names if not passes(name, checks[name])]
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")
