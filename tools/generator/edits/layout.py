"""What the Python and the TypeScript source of a program have in common."""

from __future__ import annotations

from typing import NamedTuple

from .syntax import ROUND_AMOUNT, Call, Source

APP = "edited"
SET_MEMBERS = ("ann", "bob", "cy", "dee")


class Settings(NamedTuple):
    """The options of an app."""

    on_change: str
    claim_timeout: str
    takeover: str


def indent(lines: list[str]) -> list[str]:
    """Nests the lines in a block."""
    return [f"    {line}" for line in lines]


def arguments(call: Call, source: Source) -> str:
    """The expressions for a call's item, amount and note."""
    amount = str(call.amount) + " + price" * call.is_priced + f" + {ROUND_AMOUNT} * turn" * bool(source.loop)
    time = '"exempt=" + time' if call.step and call.step.varies else "time"
    note = {"": '""', "session draw": "batch", "round draw": "token", "time": time}[call.note]
    return f'"{call.item}", {amount}, {note}'


def arrange(source: Source, classes: list[list[str]], functions: list[list[str]], comment: str) -> str:
    """Joins the definitions, with the edits that only move lines."""
    definitions = classes + (functions[::-1] if "moved functions" in source.cosmetics else functions)
    separator = f"\n{comment} Reviewed.\n" if "comments" in source.cosmetics else "\n"
    return "".join(separator.join(lines) + "\n\n" for lines in definitions)
