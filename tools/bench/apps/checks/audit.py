"""Compares the outcome of each order with the payment provider's ledger."""

from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple


class Outcome(NamedTuple):
    status: str
    result: Any


@dataclass
class Account:
    """The ids of an order's charges and refunds. Calls that repeat an id count once."""

    charges: set[str] = field(default_factory=set)
    refunds: set[str] = field(default_factory=set)
    calls: int = 0


def fate(number: int) -> str:
    """Chooses what happens to an order. The modulus is odd, so each fate meets both providers."""
    return {3: "declined", 5: "out of stock", 7: "cancelled", 11: "cancel races"}.get(number % 51, "paid")


def read_ledger(directory: Path) -> dict[int, Account]:
    accounts: dict[int, Account] = defaultdict(Account)
    for file in directory.iterdir():
        for kind, number, charge in map(str.split, file.read_text().splitlines()):
            account = accounts[int(number)]
            (account.charges if kind == "charge" else account.refunds).add(charge)
            account.calls += 1
    return accounts


def violation(number: int, outcome: Outcome, account: Account) -> str | None:
    """Returns what is wrong with an order, if anything."""
    allowed = {"out of stock": ["failed"], "cancelled": ["cancelled"], "cancel races": ["cancelled", "completed"]}
    if outcome.status not in allowed.get(fate(number), ["completed"]):
        return "unexpected status"
    if len(account.charges) > 1:
        return "charged more than once"
    if outcome.status != "completed":
        return None if account.refunds == account.charges else "not compensated"
    if outcome.result["number"] != number:
        return "the result of another order"
    if account.refunds:
        return "completed but refunded"
    if fate(number) == "declined":
        return "declined but charged" if account.charges or outcome.result["charge"] else None
    return None if account.charges == {outcome.result["charge"]} else "the result does not match the ledger"
