"""Delays the listeners of an ORM session's commit, which only releases a savepoint, until the step has committed."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from . import notes

_logger = logging.getLogger("rekindle.sql")


class _Diversion:
    """Stands in for one session's listeners of an event. Listeners can still be added and removed."""

    def __init__(self, session: Any, event: str, receive: Callable[..., None]) -> None:
        self.original = getattr(session.dispatch, event).for_modify(session.dispatch)
        self._receive = receive
        setattr(session.dispatch, event, self)

    def __call__(self, *arguments: Any) -> None:
        self._receive(*arguments)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.original, name)


class HeldListeners:
    """Holds `after_commit`, and the `after_transaction_end` that follows it, which often clears what the first reads."""

    def __init__(self, session: Any, name: str) -> None:
        self._session = session
        self._name = name
        self._builtin = set(vars(session))
        self._committed: dict[object, notes.Notes] = {}
        """The transactions that the function has committed, each with its notes."""
        self._after_commit = _Diversion(session, "after_commit", self._note_commit).original
        self._after_end = _Diversion(session, "after_transaction_end", self._note_end).original

    @property
    def needs_commit(self) -> bool:
        """False if the function has ended with a commit. An empty one could replace what `before_commit` has collected."""
        return not self._committed or self._session.in_transaction()

    def release(self, has_committed: bool) -> None:
        """Calls the listeners. The step's outcome is settled, so their exceptions are only logged."""
        self._session.dispatch.after_commit = self._after_commit
        self._session.dispatch.after_transaction_end = self._after_end
        if has_committed:
            self._announce()
        else:
            self._end(list(self._committed))

    def _announce(self) -> None:
        """Commits share one call of the listeners, as long as their notes only grow."""
        final = present = notes.of(self._session, self._builtin)
        transactions: list[object] = []
        for (transaction, own), following in zip(self._committed.items(), [*self._committed.values(), final][1:]):
            transactions.append(transaction)
            if not notes.includes(following, own):
                notes.carry(vars(self._session), present, own)
                self._call("after_commit")
                self._end(transactions)
                present, transactions = own, []
        has_added = present is not final and notes.carry(vars(self._session), present, final)
        if transactions or has_added or present is final:
            self._call("after_commit")
        self._end(transactions)

    def _end(self, transactions: list[object]) -> None:
        for transaction in transactions:
            self._call("after_transaction_end", transaction)

    def _call(self, event: str, *arguments: object) -> None:
        for listener in list(getattr(self._session.dispatch, event)):
            try:
                listener(self._session, *arguments)
            except Exception:
                _logger.exception("an `%s` listener of transaction `%s` failed", event, self._name)

    def _note_commit(self, session: Any) -> None:
        if not session.in_nested_transaction():
            self._committed[session.get_transaction()] = notes.of(session, self._builtin)

    def _note_end(self, session: Any, transaction: object) -> None:
        if transaction not in self._committed:
            self._after_end(session, transaction)
