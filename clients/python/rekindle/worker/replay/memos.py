"""Memos: small values that a role stores through the agent, and that its later replays read."""

from __future__ import annotations

import json
from json.encoder import encode_basestring_ascii as quote

from ..transport import Header
from ..transport.link import Link

ACCEPTED = "accepted"
"""The value of a disputed key."""


class Memos:
    """The first value of a key stays."""

    __slots__ = ("_link", "_values")

    def __init__(self, link: Link, matching: Header) -> None:
        self._link = link
        self._values: dict[str, str] = matching.get("memos", {})

    def get(self, key: str) -> str | None:
        """The value that an earlier instance has stored, or a lasting one of this instance."""
        return self._values.get(key)

    def with_prefix(self, prefix: str) -> dict[str, str]:
        """Those that `get` returns for the keys with a prefix."""
        return {key: value for key, value in self._values.items() if key.startswith(prefix)} if self._values else {}

    def put(self, key: str, value: str, lasting: bool = False) -> None:
        """Stores a value until the role's next checkpoint or, with `lasting`, until the session ends."""
        if key not in self._values:
            if lasting:
                self._values[key] = value
            self._link.write(f'{{"type":"memo","key":{quote(key)},"value":{quote(value)},"lasting":{"true" if lasting else "false"}}}')

    def tell(self, key: str, value: str) -> None:
        """Sends a memo that only the agent reads, and whose value it replaces."""
        self._link.write(json.dumps({"type": "memo", "key": key, "value": value}))

    def dispute(self, key: str) -> None:
        """Precedes a stopped replay. Later instances find the key if an operator accepts the change."""
        self._link.write(json.dumps({"type": "memo", "key": key, "value": ACCEPTED, "disputed": True}))
