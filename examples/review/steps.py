"""The service's types and side effects. Word counts stand in for a model, and files for a payment provider and a mailbox."""

import os
import tempfile
from dataclasses import dataclass
from pathlib import Path

import rekindle

ROUNDS = 3
PASS_MARK = 6
FACTS_PASS_MARK = 4


@dataclass
class Order:
    id: str
    customer: str
    text: str
    cents: int = 500


@dataclass
class Receipt:
    order: str
    cents: int
    key: str


@dataclass
class Draft:
    order: str
    round: int
    text: str


@dataclass
class Verdict:
    score: int
    note: str


def passes(verdicts: list[Verdict], facts: Verdict) -> bool:
    return sum(it.score for it in verdicts) >= PASS_MARK * len(verdicts) and facts.score >= FACTS_PASS_MARK


def store(kind: str, key: str, line: str) -> None:
    """Has no second effect for the same key, as with a real provider."""
    directory = Path(os.environ.get("REVIEW_DIRECTORY") or Path(tempfile.gettempdir(), "review"), kind)
    directory.mkdir(parents=True, exist_ok=True)
    (directory / key).write_text(line)


@rekindle.step(readonly=True, retry=3, timeout="2m")
def score(draft: Draft, reviewer: int) -> Verdict:
    return Verdict(min(10, len(draft.text.split()) + reviewer - 2), "Say more.")


@rekindle.step(readonly=True, retry=3, timeout="2m")
def check_facts(draft: Draft) -> Verdict:
    return Verdict(2, "That needs a source.") if "always" in draft.text else Verdict(9, "No objection.")


@rekindle.step(readonly=True, retry=3, timeout="2m")
def revise(draft: Draft, notes: list[str]) -> Draft:
    return Draft(draft.order, draft.round + 1, f"{draft.text} Here is more.")


@rekindle.step(readonly=True, retry=3, timeout="2m")
def vet(draft: Draft) -> Draft:
    return Draft(draft.order, draft.round, draft.text.replace("guarantee", "expect"))


@rekindle.step(idempotent=True, retry=3, timeout="2m")
def refund(receipt: Receipt) -> None:
    store("ledger", f"{receipt.key}-refund", f"{receipt.order} {-receipt.cents}")


@rekindle.step(idempotent=True, retry=3, timeout="2m", compensate=refund)
def charge(order: Order) -> Receipt:
    receipt = Receipt(order.id, order.cents, rekindle.idempotency_key())
    store("ledger", receipt.key, f"{order.id} {order.cents}")
    return receipt


@rekindle.step(idempotent=True, retry=3, timeout="2m")
def mail_link(order: str, url: str) -> None:
    store("mail", rekindle.idempotency_key(), f"{order} {url}")
    print(f"Decide on {order}: {url}")
