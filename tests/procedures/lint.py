"""Refuses a guide's command for several machines that no story types, unless not-run.txt gives the reason."""

import re
import sys
from pathlib import Path

import guides

HERE = Path(__file__).resolve().parent
FOR_SEVERAL_MACHINES = re.compile(r"\bloggos [a-z].* --(servers|join|coordinator)([ =]|$)")


def bare(command: str) -> str:
    return " ".join(command.removesuffix("&").split())


def printed(section: str) -> set[str]:
    return {bare(step.text) for step in guides.steps(section) if isinstance(step, guides.Command)}


def excused() -> set[tuple[str, str]]:
    """The page and the command of each entry. An entry follows the comment that gives its reason."""
    entries = set()
    for paragraph in (HERE / "not-run.txt").read_text().split("\n\n")[1:]:
        if not paragraph.startswith("# "):
            sys.exit(f"tests/procedures/not-run.txt: this has no reason:\n{paragraph}")
        for line in paragraph.splitlines():
            if not line.startswith("#"):
                page, command = line.split(maxsplit=1)
                entries.add((page, command))
    return entries


def main() -> int:
    sources = "".join(file.read_text() for file in HERE.rglob("*.py"))
    read = set(re.findall(r'\b(?:read|steps)\(\s*"([\w-]+\.md(?:#[\w-]+)?)"', sources))
    typed = {command for section in read for command in printed(section)}

    untyped = set()
    for page in sorted(file.name for file in guides.GUIDES.glob("*.md")):
        for section in guides.sections(page):
            # A sentence or a table may repeat a command that some story types. A block has to be typed itself.
            commands = {bare(code) for code in guides.quoted(section)} - typed
            if section not in read:
                commands |= printed(section)
            untyped |= {(page, command) for command in commands if FOR_SEVERAL_MACHINES.search(command)}

    for page, command in sorted(untyped - excused()):
        print(
            f"docs/guides/{page}: no story types `{command}`; add its section to one, or list it in tests/procedures/not-run.txt"
        )
    for page, command in sorted(excused() - untyped):
        print(f"tests/procedures/not-run.txt: {page} no longer has `{command}`, or a story types it")
    return 1 if untyped != excused() else 0


sys.exit(main())
