"""Keeps in memory the arguments of a compensation that cannot be stored, such as objects of plain classes. A replay
rebuilds them.
"""

from __future__ import annotations

import copy
from operator import is_
from typing import Any

from ...codecs import state
from ..replay.run import RoleRun
from ..values import clients, kinds, mutations
from . import snapshots, variables
from .compensations import Compensation


class Recollection:
    """The variables of a compensation, as they are when its step ends."""

    def __init__(self, run: RoleRun, done: Compensation) -> None:
        self._values: dict[str, Any] = {}
        self._earlier: dict[int, list[Any]] = {}
        self._copies: dict[int, Any] = {}
        if not done.description or b"\\u0000omitted" in done.description:
            self._values = {name: value for name, value in variables.of(done).items() if mutations.is_followed(value)}
        if self._values:
            role = run.role.function
            residents = mutations.with_members(mutations.process_state(role, role, run.loaded))
            self._earlier = mutations.Watch(tuple(self._values.values()), residents, role).contents()

    def recall(self, run: RoleRun, done: Compensation) -> Compensation:
        """Like `Compensation.as_recorded`."""
        live = variables.of(done)
        recorded = variables.replace(done, {name: self._as_it_was(it) for name, it in self._values.items()}).as_recorded(run)
        for name, value in variables.of(recorded).items():
            if value is not live.get(name) and type(value) is type(live.get(name)):
                _add_result(value, live[name], (done.content_type, done.body))
        return recorded

    def _as_it_was(self, value: Any) -> Any:
        """Returns the object itself unless it has changed."""
        if id(value) in self._earlier and id(value) not in self._copies:
            self._copies[id(value)] = value
            self._copies[id(value)] = self._rebuild(value, [self._as_it_was(it) for it in self._earlier[id(value)]])
        return self._copies.get(id(value), value)

    def _rebuild(self, value: Any, items: list[Any]) -> Any:
        kind = kinds.of(value, is_whole=True)
        if kind is None:
            return value
        present = kind.read(value)
        if kind.is_object:
            own = {name: it for name, it in kinds.mapping(present).items() if name in clients.filled(value) or kinds.is_resource(it)}
            items = kinds.flat(kinds.mapping(items) | own)
        items = kinds.in_order(items, {}) if kind is kinds.SET else items
        if len(items) == len(present) and all(map(is_, items, present)):
            return value
        if type(value) is tuple:
            return tuple(items)
        # The copy of a client would close their common connection.
        if kind.write is None or kind in (*kinds.ARRAYS, kinds.ENCODED, kinds.CELL) or hasattr(type(value), "__del__"):
            return value
        kind.write(duplicate := copy.copy(value), items)
        return duplicate


def _add_result(recorded: Any, live: Any, result: tuple[str, bytes]) -> None:
    """As in `order.receipt = await ctx.step(..., compensate=lambda: refund(order.receipt))`."""
    kind = kinds.of(live, is_whole=True)
    if kind is not None and (kind.is_object or type(live) is dict):
        before, now = (state.of(recorded), state.of(live)) if kind.is_object else (recorded, live)
        late = {name: it for name, it in now.items() if before.get(name) is None and snapshots.is_result(it, result)}
        if late and kind.is_object:
            state.assign(recorded, before | late)
        elif late:
            recorded.update(late)
