"""Stand-ins for a warehouse, a payment provider and a carrier.

Each call writes one row per idempotency key to SQLite.
"""

import os
import sqlite3
import tempfile
from contextlib import closing
from decimal import Decimal

from pydantic import BaseModel, Field

import rekindle


class Order(BaseModel):
    item: str
    amount: Decimal = Field(gt=0)
    address: str


def reserve(order: Order) -> str:
    return _record("reserve", order.item)


def release(reservation: str) -> None:
    _record("release", reservation)


def charge(order: Order) -> str:
    return _record("charge", str(order.amount))


def refund(payment: str) -> None:
    _record("refund", payment)


def ship(reservation: str, address: str) -> str:
    if not address.strip():
        raise rekindle.TerminalError("the carrier cannot deliver to an empty address")
    return _record("ship", reservation)


def actions() -> list[str]:
    """Returns what the services have done, oldest first."""
    with closing(_connect()) as database:
        return [action for (action,) in database.execute("SELECT action FROM ledger ORDER BY rowid")]


def _record(action: str, subject: str) -> str:
    key = rekindle.idempotency_key()
    with closing(_connect()) as database:
        database.execute("INSERT OR IGNORE INTO ledger VALUES (?, ?, ?)", (key, action, subject))
    return key


def _connect() -> sqlite3.Connection:
    path = os.environ.get("LEDGER") or os.path.join(tempfile.gettempdir(), "saga-ledger.db")
    database = sqlite3.connect(path, isolation_level=None, timeout=30)
    database.execute("CREATE TABLE IF NOT EXISTS ledger (key PRIMARY KEY, action, subject)")
    return database
