"""Lets steps and the starts of sessions commit together with the app's own transactions, on PostgreSQL and SQLite.

With an async engine, connection or session, await `create_tables`, `start_in`, `flush` and `prune`.
"""

from importlib.util import find_spec

if find_spec("sqlalchemy") is None:
    raise ModuleNotFoundError("`rekindle.sql` needs SQLAlchemy: install `rekindle[sql]`", name="sqlalchemy")

from .pruning import prune
from .relaying import Relay, flush, relay
from .schema import create_tables, metadata, outbox
from .starts import start_in
from .steps import transaction

__all__ = ["Relay", "create_tables", "flush", "metadata", "outbox", "prune", "relay", "start_in", "transaction"]
