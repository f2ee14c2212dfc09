#!/usr/bin/env python3
"""Looks at what the last session has done to the world outside, knowing nothing of its workers.

Each order that was confirmed must be charged once, nothing else may be, each customer gets one mail, and no two processes of a
role may have acted at the same time. If a manager wrote down what they decided, in `decisions.jsonl`, no large order may be confirmed
without that. To be run when the session has ended.
"""

import json
import os
import sqlite3
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Entry = dict[str, Any]
# Number, outcome and price of an order.
Booking = tuple[int, str, int]
LARGE = int(os.environ.get("ORDERS_LARGE", "0"))


def overlaps(entries: list[Entry]) -> Iterator[str]:
    """Processes of a role that acted while a later one did."""
    latest: dict[str, Entry] = {}
    for entry in sorted(entries, key=lambda entry: entry["time"]):
        before = latest.setdefault(entry["role"], entry)
        if entry["incarnation"] < before["incarnation"]:
            yield f"{entry['role']}: incarnation {entry['incarnation']} acts after {before['incarnation']} has begun"
        else:
            latest[entry["role"]] = entry


def faults(entries: list[Entry], bookings: list[Booking]) -> Iterator[str]:
    """Everything that is wrong with a session."""
    yield from overlaps(entries)
    done: dict[tuple[str, int], list[Entry]] = defaultdict(list)
    for entry in entries:
        if "answer" in entry:
            done[entry["effect"], entry["number"]].append(entry)
    for (effect, number), several in done.items():
        if len(several) > 1:
            yield f"order {number}: {effect} was done {len(several)} times"
    for number, outcome, price in bookings:
        charges = [entry["price"] for entry in done["charge", number] if entry["answer"] == "paid"]
        if charges != ([price] if outcome == "confirmed" else []):
            yield f"order {number} of {price} is {outcome}, and charged: {charges}"
        mails = [entry["answer"] for entry in done["mail", number]]
        if mails != [outcome]:
            yield f"order {number} is {outcome}, and mailed: {mails}"
    booked = [number for number, _, _ in bookings]
    if booked != list(range(1, len(booked) + 1)):
        yield f"the orders that are booked are not those from 1 to {len(booked)}"
    for number in sorted({number for _, number in done} - set(booked)):
        yield f"order {number} is not booked, and something was done for it"


def unapproved(folder: Path, bookings: list[Booking]) -> Iterator[str]:
    """Large orders that were confirmed, though the manager did not say so."""
    written = folder / "decisions.jsonl"
    if not written.exists():
        return
    decided: dict[int, set[str]] = defaultdict(set)
    for line in written.read_bytes().splitlines():
        entry = json.loads(line)
        decided[entry["number"]].add(entry["decision"])
    for number, outcome, price in bookings:
        if price >= LARGE and outcome == "confirmed" and decided[number] != {"approve"}:
            yield f"order {number} of {price} is confirmed, and the manager said {sorted(decided[number])}"


def main() -> None:
    folder = Path(os.environ.get("ORDERS_RESULTS", Path(__file__).with_name("results")))
    log = [json.loads(line) for line in (folder / "effects.jsonl").read_bytes().splitlines()]
    session = log[-1]["session"]
    entries = [entry for entry in log if entry["session"] == session]
    with sqlite3.connect(folder / "ledger.sqlite") as database:
        query = "SELECT number, outcome, price FROM orders WHERE session = ? ORDER BY number"
        bookings = database.execute(query, (session,)).fetchall()
    wrong = [*faults(entries, bookings), *unapproved(folder, bookings)]
    unknown = sum(entry["effect"] == "look up" for entry in entries)
    confirmed = sum(outcome == "confirmed" for _, outcome, _ in bookings)
    print(f"session {session}: {len(bookings)} orders, {confirmed} confirmed; outcomes looked up: {unknown}")
    print("\n".join(wrong) or "each confirmed order is charged once, and nothing else is")
    sys.exit(bool(wrong))


if __name__ == "__main__":
    main()
