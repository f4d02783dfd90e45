"""Reads the console blocks of a guide, whose prompts name hosts."""

import re

# A prompt, a command with its here-document, and what the command prints. Or a comment, which names an event.
STEP = re.compile(r"^(?:(\w*)\$ (.*<<'END'\n(?:.*\n)*?END|.*)|(# .*))\n((?:(?!\w*\$ |# ).*\n)*)", re.M)


def has_output(printed: str, expected: str) -> bool:
    """Column widths, the leader and the order of the brokers' ids vary, and `…` stands for any text."""

    def words(text: str) -> str:
        text = re.sub(r"\b100[1-3]\b", "BROKER", text)
        return " ".join(word for word in text.split() if word != "yes")

    pattern = ".*".join(re.escape(part) for part in words(expected).split("…"))
    return re.search(pattern, words(printed)) is not None
