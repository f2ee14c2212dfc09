"""The outside world of one program. What a read returns, and what an effect has seen, depends on the effects that stand."""

from __future__ import annotations

import zlib
from collections import defaultdict
from typing import NamedTuple

FIRST_RECEIPT = 100
"""Exceeds the results of all reads and questions."""


class Request(NamedTuple):
    """A call as its provider sees it."""

    kind: str
    account: int
    argument: int


class Effect(NamedTuple):
    """An entry of an account."""

    request: Request
    seen: int
    is_wrong: bool


class Provider:
    """Accounts whose effects do not commute, so only the latest one can be compensated.

    Attributes:
        results: Of each key. A repeated key gets the first receipt, even if that effect has been compensated.
        standing: The effects, by their receipts, oldest first.
        faults: The requests that no correct client makes.
        overtaken: Each effect that was compensated too early, with the receipts of the later effects that stood then.
    """

    def __init__(self) -> None:
        self.results: dict[str, int] = {}
        self.standing: dict[int, Effect] = {}
        self.compensations = 0
        self.faults: list[str] = []
        self.overtaken: list[tuple[Request, set[int]]] = []

    def ledger(self) -> dict[int, list[Effect]]:
        """The standing effects of each account."""
        accounts = defaultdict(list)
        for effect in self.standing.values():
            accounts[effect.request.account].append(effect)
        return dict(accounts)

    def perform(self, key: str, request: Request, is_wrong: bool) -> int:
        """Returns what a read sees, or the receipt of an effect."""
        if request.kind != "read" and key in self.results:
            earlier = self.standing.get(self.results[key])
            if earlier and earlier.request != request and request.kind != "hold":
                self.faults.append(f"{request} has the idempotency key of {earlier.request}")
            return self.results[key]
        seen = zlib.crc32(repr((self.ledger().get(request.account), request.argument)).encode()) >> 8
        result = (seen + is_wrong) % 4 if request.kind == "read" else FIRST_RECEIPT + len(self.results)
        if request.kind != "read":
            self.standing[result] = Effect(request, seen, is_wrong)
        self.results[key] = result
        return result

    def compensate(self, receipt: int) -> None:
        """Removes an effect, unless that has happened already."""
        if effect := self.standing.get(receipt):
            # An effect without a compensation stays only after a pause, which the judge checks.
            reversible = {number: it.request for number, it in self.standing.items() if it.request.kind in ("book", "hold")}
            if later := {number for number, it in reversible.items() if number > receipt and it.account == effect.request.account}:
                self.overtaken.append((effect.request, later))
            del self.standing[receipt]
            self.compensations += 1
