#!/usr/bin/python3
"""Prints the paragraphs of Debian's `copyright` for the crates that are linked into a binary of this checkout.

Usage: linked-crates.py BINARY
"""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

LICENCE_FILE = re.compile(r"licen[cs]e|copying|copyright|notice|unlicense", re.IGNORECASE)
NOTICE = re.compile(r"^\W*Copyright:? +((?:\(c\)|©|\d{4}|The ).*)", re.IGNORECASE | re.MULTILINE)
APACHE = re.compile(
    r"Apache License\s+Version 2\.0, January 2004.*?END OF TERMS AND CONDITIONS(\s+APPENDIX.*?under the License\.)?", re.DOTALL
)


def cargo(*arguments: str) -> str:
    return subprocess.run(["cargo", *arguments, "--locked"], check=True, stdout=subprocess.PIPE, text=True).stdout


def linked(binary: Path) -> list[dict[str, Any]]:
    # A crate's source paths are in the binary's panic messages.
    contents = binary.read_bytes()
    features = [] if re.search(rb"/object_store-\d", contents) else ["--no-default-features"]
    tree = cargo("tree", "-p", "loggos", "--edges", "normal,no-proc-macro", "--prefix", "none", *features)
    used = {tuple(line.split()[:2]) for line in tree.splitlines()}
    host = re.findall(r"host: (\S+)", cargo("--version", "--verbose"))[0]
    packages = json.loads(cargo("metadata", "--format-version", "1", "--filter-platform", host, *features))["packages"]
    return [one for one in packages if one["source"] and (one["name"], "v" + one["version"]) in used]


def licence_text(crate: dict[str, Any]) -> str:
    """Its licence files, with those of a C library that it bundles. Debian has the Apache licence already."""
    root = Path(crate["manifest_path"]).parent
    paths = [path for path in sorted([*root.glob("*"), *root.glob("*/*")]) if path.is_file() and LICENCE_FILE.match(path.name)]
    texts = [path.read_text(errors="replace") for path in paths if path.suffix != ".rs"]
    texts = [APACHE.sub("See /usr/share/common-licenses/Apache-2.0.", text).strip() for text in texts]
    return "\n\n".join(dict.fromkeys(text for text in texts if not text.startswith("GNU GENERAL")))


def paragraph(crate: dict[str, Any]) -> str:
    text = licence_text(crate)
    holders = [holder.strip() for holder in NOTICE.findall(text)] or crate["authors"] or [f"The authors of {crate['name']}"]
    licence = (crate["license"] or "other").replace("/", " OR ")
    body = text or f"The crate has no licence file. See https://spdx.org/licenses/ for {licence}."
    lines = [
        f"Files: crates/{crate['name']}-{crate['version']}/*",
        "Copyright: " + "\n ".join(dict.fromkeys(holders)),
        "License: " + licence.replace(" OR ", " or ").replace(" AND ", " and "),
        *(" " + (line.rstrip() or ".") for line in body.splitlines()),
    ]
    return "\n".join(lines)


if __name__ == "__main__":
    for crate in linked(Path(sys.argv[1])):
        print("\n" + paragraph(crate))
