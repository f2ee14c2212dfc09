"""Two-phase commit over one SQLite database for each participant.

The textbook protocol blocks when the coordinator and a participant die together, because the survivors cannot learn
the decision. Here the decision is in the replicated journal before any participant acts on it, and both roles resume
from there.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import rekindle

SCHEMA = """
CREATE TABLE IF NOT EXISTS account (id INTEGER PRIMARY KEY, balance INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS changes (id TEXT PRIMARY KEY, amount INTEGER NOT NULL, state TEXT NOT NULL);
INSERT OR IGNORE INTO account VALUES (1, 100);
"""


@dataclass
class Transaction:
    directory: str
    amounts: list[int]
    """What each participant adds to its balance, which starts at 100 and may not become negative."""


@dataclass
class Outcome:
    decision: str
    balances: list[int]


@contextmanager
def locked(path: Path) -> Iterator[sqlite3.Connection]:
    """One local transaction."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with closing(sqlite3.connect(path, timeout=60)) as database, database:
        database.executescript(f"BEGIN IMMEDIATE; {SCHEMA}")
        yield database


def prepare(path: Path, id: str, amount: int) -> bool:
    """Reserves the amount, so that a later commit cannot fail. A repeated call returns the same vote."""
    with locked(path) as database:
        [balance] = database.execute("SELECT balance FROM account").fetchone()
        [reserved] = database.execute("SELECT total(min(amount, 0)) FROM changes WHERE state = 'prepared'").fetchone()
        state = "prepared" if balance + reserved + amount >= 0 else "refused"
        database.execute("INSERT OR IGNORE INTO changes VALUES (?, ?, ?)", (id, amount, state))
        [state] = database.execute("SELECT state FROM changes WHERE id = ?", (id,)).fetchone()
        return bool(state != "refused")


def finish(path: Path, id: str, amount: int, decision: str) -> int:
    """Applies or releases a reserved amount, once, and returns the balance."""
    with locked(path) as database:
        changed = database.execute("UPDATE changes SET state = ? WHERE id = ? AND state = 'prepared'", (decision, id))
        if changed.rowcount and decision == "commit":
            database.execute("UPDATE account SET balance = balance + ?", (amount,))
        return int(database.execute("SELECT balance FROM account").fetchone()[0])


app = rekindle.App("two-phase-commit", protocol="commit.scr")


@app.role("coordinator")
async def coordinator(ctx: rekindle.Context, transaction: Transaction) -> Outcome:
    if len(transaction.amounts) != (size := ctx.size("participant")):
        raise rekindle.TerminalError(f"{size} participants need {size} amounts; change them or `--size participant=`")
    await ctx.send("participant[*]", "prepare")
    votes = await ctx.gather("participant", bool)
    decision = "commit" if all(vote.payload for vote in votes) else "abort"
    await ctx.send("participant[*]", decision)
    return Outcome(decision, [reply.payload for reply in await ctx.gather("participant", int)])


@app.role("participant", count=3)
async def participant(ctx: rekindle.Context, transaction: Transaction) -> None:
    await ctx.receive("coordinator")
    change = Path(transaction.directory, f"{ctx.index}.db"), ctx.session, transaction.amounts[ctx.index - 1]
    await ctx.send("coordinator", "vote", await ctx.step("prepare", prepare, *change, idempotent=True))
    decision = (await ctx.receive("coordinator")).label
    await ctx.send("coordinator", "balance", await ctx.step("finish", finish, *change, decision, idempotent=True))
