"""Masks declared secrets in the text that the SDK passes to tracers and loggers, which the agent does not see."""

from __future__ import annotations

import json
import os
from functools import cache

_MIN_BYTES = 6
# Read before the app can remove them from its environment.
_VALUES = [os.environ.get(name, "") for name in os.environ.get("REKINDLE_SECRET_NAMES", "").split(",") if name]


def masked(text: str) -> str:
    """Replaces each secret with asterisks."""
    for spelling in _spellings():
        text = text.replace(spelling, "***")
    for spelling in _spellings():
        # The text may have been cut within a secret.
        start = text.find(spelling[:_MIN_BYTES], -len(spelling))
        if start >= 0 and spelling.startswith(text[start:]):
            text = text[:start] + "***"
    return text


@cache
def _spellings() -> list[str]:
    """Longest first, because one may contain another."""
    from urllib.parse import quote, quote_plus

    found: set[str] = set()
    for value in _VALUES:
        for part in (value, " ".join(value.split()), *value.splitlines()):
            if len(data := os.fsencode(part)) >= _MIN_BYTES and part.strip():
                quoted = json.dumps(part), json.dumps(part, ensure_ascii=False), repr(part), repr(data)[1:]
                found.update((part, quote(data), quote(data, safe=""), quote_plus(data)), (it[1:-1] for it in quoted))
    return sorted(found, key=len, reverse=True)
