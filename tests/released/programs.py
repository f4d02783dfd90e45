#!/usr/bin/env python3
"""Copies the client's examples, and the Rust blocks of the user docs, from a release's commit into its directory.

usage: programs.py RELEASE_DIR

tests/outside compiles the copies, so it needs no git history, which the gate's checkout lacks.
"""

import re
import subprocess
import sys
from pathlib import Path

RELEASE = Path(sys.argv[1])
PAGES = re.compile(r"(client/)?README\.md|docs/(guides|reference)/.*\.md")
EXAMPLES = re.compile(r"client/examples/.*\.rs")
RUST_BLOCK = re.compile(r"^```rust\S*\n(.*?)^```", re.MULTILINE | re.DOTALL)


def git(*words: str) -> str:
    return subprocess.check_output(["git", *words], text=True)


def as_module(block: str) -> str:
    """A block without a function consists of statements, which rustdoc also wraps."""
    if re.search(r"\bfn ", block):
        return block
    return f"fn main() {{\n{block}}}\n"


def main() -> None:
    programs = RELEASE / "programs"
    programs.mkdir()

    for path in git("ls-tree", "-r", "--full-tree", "--name-only", RELEASE.name).splitlines():
        name = re.sub(r"\W", "_", str(Path(path).with_suffix(""))).lower()
        if EXAMPLES.fullmatch(path):
            (programs / f"{name}.rs").write_text(git("show", f"{RELEASE.name}:{path}"))
        elif PAGES.fullmatch(path):
            for number, block in enumerate(RUST_BLOCK.findall(git("show", f"{RELEASE.name}:{path}")), start=1):
                (programs / f"{name}_{number}.rs").write_text(as_module(block))


if __name__ == "__main__":
    main()
