"""Masks the environment's credentials in text that people read: previews, errors, logs and spans.

Invariant: no code receives masked text. The journal has its values and exceptions in the bodies of frames.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

CREDENTIAL = ";credential"
_JSON = "application/json"
_MIN_BYTES = 6
_PREVIEW_BYTES = 1100
_MIN_CREDENTIAL_CHARACTERS = 8
_NAME = re.compile(r"(?!.*_(FILE|PATH|DIR|NAMES?)$).*(KEY|TOKEN|SECRET|PASSWORD|AUTHORIZATION)S?(_|\d|$)", re.IGNORECASE)
_URL_PASSWORD = re.compile(r"://[^:/@]*:([^/]+)@")
_SHAPES = (r"sk-(?<!\wsk-)[\w-]{16,}", r"Bearer [\w.~+/=-]{16,}")
# Read before the app can remove them from its environment.
_DECLARED = [os.environ.get(name, "") for name in os.environ.get("REKINDLE_SECRET_NAMES", "").split(",") if name]
NUMERIC_SECRETS = tuple(value for value in _DECLARED if value and not value.strip("0123456789.+-e"))
HAS_NUMERIC_SECRET = bool(NUMERIC_SECRETS)
"""A declared secret could match a part of a number. The agent's mask spares numbers only in plain JSON."""
# Comparing the encoded variables takes a hundredth of the time of decoding them.
_VARIABLES: Mapping[Any, Any] = getattr(os.environ, "_data", os.environ)


class _Mask:
    """The mask for the environment as it is now. An app may load its keys after its imports."""

    def __init__(self, earlier: frozenset[str]) -> None:
        self.variables = dict(_VARIABLES)
        self.values = earlier.union(_credentials())
        spellings = {spelling for value in self.values for spelling in _spellings(value)}
        # Longest first, because one may contain another.
        self.spellings = sorted(spellings, key=len, reverse=True)
        self.hint = re.compile("|".join([*{re.escape(it[:_MIN_BYTES]) for it in spellings}, *_SHAPES]))

    def apply(self, text: str) -> str:
        for spelling in self.spellings:
            text = text.replace(spelling, "***")
        text = "…".join(map(self._without_end, text.split("…")))
        return re.sub("|".join(_SHAPES), lambda match: "Bearer ***" if match[0][0] == "B" else "***", text)

    def _without_end(self, text: str) -> str:
        """The text may have been cut within a secret."""
        for spelling in self.spellings:
            start = text.find(spelling[:_MIN_BYTES], -len(spelling))
            if start >= 0 and spelling.startswith(text[start:]):
                return text[:start] + "***"
        return text


_mask: _Mask | None = None


def masked(text: str) -> str:
    """Replaces each declared secret, and each credential of the environment, with asterisks."""
    global _mask
    if _mask is None or _mask.variables != _VARIABLES:
        _mask = _Mask(_mask.values if _mask else frozenset(_DECLARED))
    return _mask.apply(text) if _mask.hint.search(text) else text


def masked_with_original(error: str) -> tuple[str, tuple[bytes, ...]]:
    """Masks a role's error. If that changes it, the parts of the frame's body give the original to a parent or an `on failure` branch."""
    shown = masked(error)
    return shown, () if shown == error else (error.encode(errors="backslashreplace"),)


def marked(content_type: str, parts: Sequence[Any]) -> str:
    """The content type of a message or of a child's input. It says if the timeline would show a credential."""
    if parts and content_type.startswith(_JSON):
        start = str(parts[0][:_PREVIEW_BYTES], errors="replace")
        if masked(start) != start:
            return content_type.replace(_JSON, _JSON + CREDENTIAL, 1)
    return content_type


def declares_secrets() -> bool:
    """Whether `has_declared_secret` can be true."""
    return bool(_DECLARED)


def has_declared_secret(data: bytes) -> bool:
    """Whether the agent would mask a part of it."""
    return any(os.fsencode(spelling) in data for value in _DECLARED for spelling in _spellings(value))


def _credentials() -> Iterator[str]:
    for name, value in os.environ.copy().items():
        found = _URL_PASSWORD.findall(value)
        if _NAME.match(name) or value.startswith(("sk-", "sk_")):
            found.append(value.strip().removeprefix("Bearer "))
        yield from (it for it in found if len(it) >= _MIN_CREDENTIAL_CHARACTERS)


def _spellings(value: str) -> Iterator[str]:
    from urllib.parse import quote, quote_plus

    for part in (value, " ".join(value.split()), *value.splitlines()):
        if len(data := os.fsencode(part)) >= _MIN_BYTES and part.strip():
            quoted = json.dumps(part), json.dumps(part, ensure_ascii=False), repr(part), repr(data)[1:]
            yield from (part, quote(data), quote(data, safe=""), quote_plus(data), *(it[1:-1] for it in quoted))
