"""Defines what `rekindle check` reports: a mistake in a role's code, or the reason why it could not be followed, with its position."""

from __future__ import annotations

import difflib
import linecache
import os
from collections.abc import Iterable
from typing import NamedTuple


class Place(NamedTuple):
    """A position in a source file."""

    file: str
    line: int
    column: int = 0

    def seen_from(self, other: Place) -> str:
        """Names this place in a message about another."""
        return f"line {self.line}" if self.file == other.file else f"{os.path.basename(self.file)}:{self.line}"


class Finding(NamedTuple):
    """A mistake, or the reason why a role was not followed."""

    place: Place
    message: str
    hint: str = ""
    is_advisory: bool = False
    """The program may be right all the same, so this does not fail the check."""

    def render(self, directory: str) -> str:
        """The place, relative to `directory` if it is inside, with the message, the source line and the hint."""
        file, line, _ = self.place
        lines = [f"{file.removeprefix(os.path.join(directory, ''))}:{line}: {self.message}"]
        if source := linecache.getline(file, line).strip():
            lines.append(f"    {source}")
        if self.hint:
            lines.append(f"hint: {self.hint}")
        return "\n".join(lines)


class CannotFollow(Exception):
    """The lint has lost the role's position in the protocol."""

    def __init__(self, reason: Finding) -> None:
        self.reason = reason


def suggestion(name: str, known: Iterable[str]) -> str:
    """A hint with the most similar name, if there is one."""
    by_case = {it.lower(): it for it in sorted(known)}
    close = difflib.get_close_matches(name.lower(), by_case, 1)
    return f"did you mean `{by_case[close[0]]}`?" if close else ""
