"""Records what steps write to an `InMemoryStore`, so that a replay in another process can write it again."""

from __future__ import annotations

import time
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from langgraph.store.base import Item
from langgraph.store.memory import InMemoryStore

from ..ai import steps
from ..errors import UsageError
from ..worker.replay.run import RoleRun
from .values import SERIALIZER

current: ContextVar[StoreWrites | None] = ContextVar("rekindle_store_writes", default=None)

_writers: WeakKeyDictionary[InMemoryStore, dict[Any, tuple[str, float]]] = WeakKeyDictionary()
"""The session and the time of the last write of each key. The sessions of a process share a store."""
_holding: WeakSet[RoleRun] = WeakSet()
_apply = InMemoryStore._apply_put_ops


def _apply_and_note(store: InMemoryStore, put_ops: Any) -> None:
    _apply(store, put_ops)
    if (writes := current.get()) is not None:
        for namespace, key in put_ops:
            writes.note(store, namespace, key)


# Nodes also reach a store through global variables, which a proxy would miss.
setattr(InMemoryStore, "_apply_put_ops", _apply_and_note)  # noqa: B010


class StoreWrites:
    """The writes of one node or tool call."""

    def __init__(self, run: RoleRun, store: Any) -> None:
        self._run = run
        self._session: str = run.start["session"]
        self._store = store
        self._log: list[Any] = []

    def note(self, store: InMemoryStore, namespace: tuple[str, ...], key: str) -> None:
        """Logs the present item of a key, with its embeddings."""
        if store is not self._store:
            steps.warn("an `InMemoryStore` loses its items at a wait or a crash: pass it to the graph's `compile`")
            return
        steps.warn(
            "an `InMemoryStore` belongs to one worker process: a session gets its own items back after a wait or a "
            "crash, but needs a store in a database to see those of other sessions"
        )
        now, item = time.time(), store._data[namespace].get(key)
        _writers.setdefault(store, {})[namespace, key] = self._session, now
        try:
            record = [item and item.dict(), dict(store._vectors[namespace].get(key, {}))]
            self._log.append((namespace, key, now, SERIALIZER.dumps_typed(record)))
        except TypeError:
            steps.warn(_problem(key))
            self._log.append((namespace, key, now, None))

    def take(self) -> list[Any]:
        """The log since the last call."""
        log, self._log = self._log, []
        return log

    def restore(self, log: list[Any], is_replayed: bool) -> None:
        """Repeats the writes, unless another session has overwritten them."""
        if not log or not isinstance(store := self._store, InMemoryStore):
            return
        if self._run not in _holding:
            # Only a replay from the start rebuilds the items.
            _holding.add(self._run)
            self._run.checkpoint.holds += 1
        writers = _writers.setdefault(store, {})
        for namespace, key, written, record in log if is_replayed else ():
            session, latest = writers.get((namespace, key), (self._session, 0))
            if session != self._session and latest > written:
                continue
            if record is None:
                raise UsageError(_problem(key))
            writers[namespace, key] = self._session, written
            fields, store._vectors[namespace][key] = SERIALIZER.loads_typed(record)
            if fields is None:
                store._data[namespace].pop(key, None)
            else:
                store._data[namespace][key] = Item(**fields)


def _problem(key: str) -> str:
    return f"the item `{key}` of an `InMemoryStore` cannot be saved, so it is lost after a wait or a crash"
