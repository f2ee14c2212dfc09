"""Tells the agent where a role generates UUIDs, so that those after a rollback's or a fork's line get new values."""

from __future__ import annotations

import json

from ...transport import Header
from ...transport.link import Link

Moment = tuple[int, int]
"""The numbers of a role's calls and answers so far."""


class Uuids:
    """Reports the first new draw after each call, answer or checkpoint."""

    __slots__ = ("_borrowed", "_ledger", "_link", "_moment", "_renewals", "last")

    def __init__(self, start: Header, link: Link, last: int = 0) -> None:
        self.last = last
        """The highest number so far. A restored role repeats some lower ones."""
        self._link = link
        self._ledger: Header = start["ledger"]
        self._renewals: list[tuple[int, str]] = list(self._ledger.get("uuids", {}).get("renewals", ()))
        self._borrowed: int | None = self._ledger.get("uuids", {}).get("borrowed")
        self._moment: Moment | None = None

    def draw(self, number: int, moment: Moment, is_borrowing: bool) -> str:
        """Returns the suffix of the text from which the UUID derives."""
        if number > self.last and moment != self._moment:
            self._moment = moment
            is_forked = self._borrowed is not None and number > self._borrowed and not is_borrowing
            if is_forked:
                self._borrowed = None
                self._renewals.append((number, self._ledger["fork"]["execution"]))
            self._report(number=number, forked=is_forked)
        self.last = max(self.last, number)
        return next((f"@{execution}" for first, execution in reversed(self._renewals) if first <= number), "")

    def pass_checkpoint(self, calls: int) -> None:
        """The draws just before a checkpoint precede a line at that checkpoint."""
        if self._moment is not None and self._moment[0] == calls:
            self._report(number=self.last, saved=True)
        self._moment = None

    def _report(self, **fields: int) -> None:
        self._link.write(json.dumps({"type": "drawn", **fields}))
