"""A transfer between two banks that share no transaction.

After Ramalingam and Vaswani, "Fault Tolerance via Idempotence" (POPL 2013): each bank logs a step's key and result in
the local transaction that changes the balance, so a repeated step only reads the log. If the credit is impossible, a
compensation returns the debit in the same way.
"""

import sqlite3
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import rekindle

SCHEMA = """
CREATE TABLE IF NOT EXISTS accounts (name TEXT PRIMARY KEY, balance INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS log (key TEXT PRIMARY KEY, amount INTEGER NOT NULL, balance INTEGER NOT NULL);
INSERT OR IGNORE INTO accounts VALUES ('checking', 100), ('savings', 100);
"""


@dataclass
class Transfer:
    directory: str
    source: str
    target: str
    amount: int


class Refused(Exception):
    """The account does not exist, or does not cover the amount."""


def book(bank: Path, account: str, amount: int) -> int:
    """Adds the amount once for each step, and returns the new balance."""
    key = rekindle.idempotency_key()
    bank.parent.mkdir(parents=True, exist_ok=True)
    with closing(sqlite3.connect(bank, timeout=60)) as database, database:
        database.executescript(f"BEGIN IMMEDIATE; {SCHEMA}")
        if logged := database.execute("SELECT balance FROM log WHERE key = ?", (key,)).fetchone():
            return int(logged[0])
        row = database.execute("SELECT balance + ? FROM accounts WHERE name = ?", (amount, account)).fetchone()
        if row is None or row[0] < 0:
            raise Refused(f"`{account}` does not cover {-amount}" if row else f"no account `{account}`")
        database.execute("UPDATE accounts SET balance = ? WHERE name = ?", (row[0], account))
        database.execute("INSERT INTO log VALUES (?, ?, ?)", (key, amount, row[0]))
        return int(row[0])


def reverse(_balance: int, bank: Path, account: str, amount: int) -> None:
    book(bank, account, -amount)


app = rekindle.App("bank-transfer", protocol="transfer.scr")


@app.role("source")
async def source(ctx: rekindle.Context, transfer: Transfer) -> list[int]:
    """Returns both balances."""
    if transfer.amount <= 0:
        raise rekindle.TerminalError("the amount must be positive")
    debit = Path(transfer.directory, "source.db"), transfer.source, -transfer.amount
    try:
        balance = await ctx.step("debit", book, *debit, idempotent=True, compensate=reverse)
    except Refused as refusal:
        raise rekindle.TerminalError(str(refusal)) from None
    await ctx.send("target", "credit")
    reply = await ctx.receive("target", int)
    if reply.label == "unknownAccount":
        raise rekindle.TerminalError(f"the target bank has no account `{transfer.target}`")
    return [balance, reply.payload]


@app.role("target")
async def target(ctx: rekindle.Context, transfer: Transfer) -> None:
    await ctx.receive("source")
    credit = Path(transfer.directory, "target.db"), transfer.target, transfer.amount
    try:
        balance = await ctx.step("credit", book, *credit, idempotent=True, compensate=reverse)
    except Refused:
        return await ctx.send("source", "unknownAccount")
    await ctx.send("source", "credited", balance)
