"""Decides which session id a role sees in a fork: the original's while it replays the original's events, then its own."""

from __future__ import annotations

from ..transport import Header

ANSWERS = frozenset(("message", "result", "fired", "child", "signal"))


class Lineage:
    """Counts down the answers and sends that the role borrows from each original."""

    __slots__ = ("_start", "originals")

    def __init__(self, start: Header) -> None:
        self._start = start
        fork = start["ledger"].get("fork")
        self.originals: list[Header] = [dict(original) for original in fork["originals"]] if fork else []
        """Oldest first, and empty past the line."""

    @property
    def session(self) -> str:
        """The value of `ctx.session`."""
        session: str = (self.originals[0] if self.originals else self._start)["session"]
        return session

    def note_frame(self, kind: str) -> None:
        """Counts a frame that the role is about to see."""
        for original in self.originals:
            original["answers"] -= kind in ANSWERS
        self._drop_ended()

    def note_send(self, to: str) -> None:
        """Counts a send."""
        for original in self.originals:
            original["sends"] -= reaches(to, original["peer"])
        self._drop_ended()

    def callback(self, key: str) -> tuple[str, str]:
        """The session in the URL of the callback with this key, and the text from which its token derives."""
        ledger = self._start["ledger"]
        fork = ledger.get("fork", {})
        owner = fork.get("callbacks", {}).get(key)
        execution = ledger.get("callbacks", {}).get(key)
        if owner is None and execution is None:
            owner = self.session
            execution = None if self.originals else fork.get("execution")
        return owner or self._start["session"], key if execution is None else f"{key}@{execution}"

    def _drop_ended(self) -> None:
        self.originals = [it for it in self.originals if (it["answers"], it["sends"]) > (0, 0)]


def reaches(to: str, peer: str) -> bool:
    """Whether a send to `W`, `W[*]`, `W[2]` or `W[2..5]` reaches this role."""
    family, _, members = to.removesuffix("]").partition("[")
    its_family, _, index = peer.removesuffix("]").partition("[")
    first, _, last = members.partition("..")
    is_in_range = all(map(str.isdecimal, (first, index, last))) and int(first) <= int(index) <= int(last)
    return family == its_family and (members in ("", "*", index) or is_in_range)
