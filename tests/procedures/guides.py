"""Parses the commands that the guides print. A section is named like a link to it, and a page's opening by the page alone."""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
GUIDES = REPOSITORY / "docs/guides"

BLOCK = re.compile(r"^( *)```(\w*)\n(.*?)^\1```", re.S | re.M)
# A prompt, a command with its here-document, and what the command prints. Or a comment, which names an event.
STEP = re.compile(r"^(?:([\w,]*)\$ (.*<<'END'\n(?:.*\n)*?END|.*)|(# .*))\n((?:(?![\w,]*\$ |# ).*\n)*)", re.M)
# The times and numbers of snapshots, and whole lines of a log.
VARYING = re.compile(r"\d+ of \d{4}-[\d-]+ [\d:]+ UTC|^\d{4}-\d\d-\d\dT.*", re.M)


@dataclass(frozen=True)
class Command:
    # The hosts of the prompt; empty if the guide names none.
    hosts: list[str]
    text: str
    output: str = ""


@dataclass(frozen=True)
class Event:
    """What a comment says to happen between two commands."""

    text: str


def sections(page: str) -> dict[str, str]:
    """The text below each heading, up to the next heading of any level."""
    found = {page: ""}
    name = page
    is_in_block = False
    for line in (GUIDES / page).read_text().splitlines(keepends=True):
        if line.lstrip().startswith("```"):
            is_in_block = not is_in_block

        if line.startswith("##") and not is_in_block:
            name = page + "#" + re.sub(r"[^\w -]", "", line.lstrip("#").strip().lower()).replace(" ", "-")
        found[name] = found.get(name, "") + line
    return found


def text(section: str) -> str:
    return sections(section.split("#")[0])[section]


def blocks(section: str, language: str) -> list[str]:
    return [textwrap.dedent(body) for _, kind, body in BLOCK.findall(text(section)) if kind == language]


def steps(section: str) -> list[Command | Event]:
    """All that the section's `console` and `sh` blocks have, in order."""
    found: list[Command | Event] = []
    for _, language, body in BLOCK.findall(text(section)):
        body = re.sub(r" *\\\n *", " ", textwrap.dedent(body))
        if language == "console":
            for prompt, command, event, output in STEP.findall(body):
                found.append(Event(event) if event else Command(re.findall(r"\w+", prompt), command, output))
        elif language in ("sh", "shell"):
            for line in filter(None, body.splitlines()):
                found.append(Event(line) if line.startswith("#") else Command([], re.sub(r"\s+# .*", "", line)))
    return found


def quoted(section: str) -> list[str]:
    """The code in the section's sentences and tables."""
    prose = BLOCK.sub("", text(section))
    return [" ".join(code.split()) for code in re.findall(r"`([^`]+)`", prose)]


def has_output(printed: str, expected: str, has_ordered_ids: bool) -> bool:
    """Column widths and the leader vary, and `…` stands for any text. Brokers that start together get their ids in any order."""

    def words(text: str) -> str:
        if not has_ordered_ids:
            text = re.sub(r"\b100[1-3]\b", "BROKER", text)
        return " ".join(word for word in text.split() if word != "yes")

    pattern = ".*".join(re.escape(part.strip()) for part in words(VARYING.sub("…", expected)).split("…"))
    # A table with a further row is another table.
    matches = re.fullmatch if expected.startswith("server  role") else re.search
    return matches(pattern, words(printed)) is not None
