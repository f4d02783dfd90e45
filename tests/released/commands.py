#!/usr/bin/env python3
"""Which commands, flags, configuration keys, routes and metrics a release offers: write them down, or see that a later one still takes them.

usage: commands.py LOGGOS --write RELEASE_DIR     (once, with that release's binary)
       commands.py LOGGOS RELEASE_DIR             exit 0 if everything is still taken
"""

import functools
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Sequence

import server


@functools.cache
def run(exe, *line):
    """Each command line runs once, although several checks read its --help."""
    return subprocess.run([exe, *line], capture_output=True, text=True, stdin=subprocess.DEVNULL, timeout=20)


def is_accepted(exe: str, path: Sequence[str], flag: str) -> bool:
    """A flag that is known, but lacks its value, is complained of in other words."""
    return not re.search(r"unexpected argument|wasn't expected", run(exe, *path, flag, "--help").stderr)


def listed(exe: str, path: Sequence[str]) -> set[str]:
    """The flags that --help defines. Wrapped lines, which may name another command's flag, are indented further."""
    return set(re.findall(r"^  (?:-\w, |    )(--[a-z][a-z0-9-]*)", run(exe, *path, "--help").stdout, re.M))


def offered(exe, path=()):
    """{command: [flags]} of the whole tree, from --help."""
    text = run(exe, *path, "--help").stdout
    named = set(re.findall(r"^\s+(?:-\w, )?(--[a-z][a-z0-9-]*)", text, re.M)) - {"--help", "--version"}
    # A wrapped line may begin with another command's flag.
    out = {" ".join(path): sorted(flag for flag in named if is_accepted(exe, path, flag))}
    # The top level has a heading for each task, before its options.
    heading = "Commands" if path else "(?!Options|Examples)[A-Z][a-z ]+"
    commands = "".join(re.findall(rf"^{heading}:\n((?:  .*\n?)+)", text, re.M))
    for name in re.findall(r"^  ([a-z][a-z-]*)\s", commands, re.M):
        if name != "help":
            out |= offered(exe, (*path, name))
    return out


def live(exe):
    """Metric names and routes of a server that runs."""
    with tempfile.TemporaryDirectory() as d:
        s = server.start(exe, os.path.join(d, "data"))
        addresses = os.path.join(d, "data", "addresses.json")
        while not os.path.exists(addresses) and s.proc.poll() is None:
            time.sleep(0.02)
        http = json.load(open(addresses))["http"]
        time.sleep(2)  # some are logged once a second

        def get(route):
            return urllib.request.urlopen(f"http://{http}{route}", timeout=5)

        names = sorted(set(re.findall(r"^# TYPE (\S+)", get("/metrics").read().decode(), re.M)))
        routes = [
            r
            for r in (
                "/metrics",
                "/healthz",
                "/readyz",
                "/commands/status",
                "/commands/leader",
                "/commands/configuration",
                "/commands/voting_view",
                "/commands/monitor",
            )
            if get(r).status == 200
        ]
        s.stop()
    return {"metrics": names, "routes": routes}


exe = os.path.abspath(sys.argv[1])
if sys.argv[2] == "--write":
    kept = {
        "flags": offered(exe),
        **live(exe),
        "serve.toml": run(exe, "serve", "--dump-config").stdout,
        "coordinator.toml": run(exe, "coordinator", "--dump-config").stdout,
    }
    json.dump(kept, open(os.path.join(sys.argv[3], "commands.json"), "w"), indent=1, ensure_ascii=False)
    print(
        f"written: {len(kept['flags'])} commands, {sum(map(len, kept['flags'].values()))} flags, {len(kept['metrics'])} metrics, routes {kept['routes']}"
    )
    sys.exit()

now = live(exe)
release = sys.argv[2]
kept, gone = json.load(open(os.path.join(release, "commands.json"))), []
for command, flags in kept["flags"].items():
    path = command.split()
    if run(exe, *path, "--help").returncode != 0:
        gone.append(f"command {command}")
    # Trying a flag costs a process, so the gate tries only those that are hidden or are aliases now.
    tried = flags if server.IS_FULL_SIZE else sorted(set(flags) - listed(exe, path))
    gone += [f"{command} {flag}" for flag in tried if not is_accepted(exe, path, flag)]
for role in ("serve", "coordinator"):
    with tempfile.NamedTemporaryFile("w", suffix=".toml") as f:
        f.write(kept[role + ".toml"])
        f.flush()
        said = run(exe, role, "--config", f.name, "--dump-config")
        if said.returncode != 0:
            gone.append(f"{role}.toml: {said.stderr.strip()[:200]}")
gone += [f"{kind[:-1]} {name}" for kind in ("metrics", "routes") for name in kept[kind] if name not in now[kind]]

for g in gone:
    print("GONE", g)
print(
    f"{os.path.basename(os.path.normpath(release))}: "
    + (f"{len(gone)} things gone" if gone else "every command, flag, key, route and metric is still taken")
)
sys.exit(bool(gone))
