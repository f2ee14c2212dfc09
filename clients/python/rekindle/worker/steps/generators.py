"""Pauses a role that uses a generator again which a step has left half read. A replay skips the step, and has an earlier position.

The role's own use shows in the generator's variables, and is found at its next call of `ctx` or at its end.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import sys
from collections.abc import Iterable
from operator import is_
from types import FrameType, FunctionType, GeneratorType, ModuleType
from typing import Any

from ..replay.run import RoleRun
from ..values import cursors
from .call import Call

_OF_PROCESS = (type, ModuleType, FrameType, asyncio.AbstractEventLoop, asyncio.Future, logging.Logger)
_OWN_REFERENCES = 2
"""That of a `HalfRead`, and the argument of `getrefcount`."""


class HalfRead:
    """A generator as it is after its step. With `was_new`, the step has started it."""

    def __init__(self, call: Call, generator: Any, was_new: bool) -> None:
        self.name = call.name
        self.place = call.place
        self.generator = generator
        # In a replay, any use starts such a generator, so the role may continue to use its sources.
        self._reads_sources = not was_new
        self._state = cursors.state(generator, self._reads_sources)
        self._variables = cursors.variables(generator)

    def has_moved(self) -> bool:
        is_same = all(map(is_, cursors.variables(self.generator), self._variables))
        return not is_same or cursors.state(self.generator, self._reads_sources) != self._state


def check(run: RoleRun, half_read: dict[int, HalfRead], passed: Iterable[object] = ()) -> None:
    """Stops the role if it has advanced one of them, or if a step's objects lead to one. Drops those that nothing else refers to."""
    for key, entry in list(half_read.items()):
        if entry.has_moved():
            _stop(run, half_read.pop(key), "the role has read from it again")
        elif sys.getrefcount(entry.generator) <= _OWN_REFERENCES:
            del half_read[key]
    seen: set[int] = set()
    # Unlike the watch for changes, this also looks into the objects of libraries, such as a progress bar.
    pending = list(passed) if half_read else []
    for value in pending:
        cls = type(value)
        if id(value) in half_read:
            _stop(run, half_read.pop(id(value)), "the role passes it to another step")
        if id(value) in seen or not gc.is_tracked(value) or issubclass(cls, _OF_PROCESS) or str(cls.__module__).startswith("rekindle."):
            continue
        seen.add(id(value))
        if isinstance(value, FunctionType):
            pending += (value.__closure__, value.__defaults__, value.__kwdefaults__)
        else:
            pending += cursors.variables(value) if cls is GeneratorType else gc.get_referents(value)


def _stop(run: RoleRun, entry: HalfRead, use: str) -> None:
    # If the session is stopping, the first run has paused here, and the stop has yet to reach the role.
    if run.memos.get(consent := f"unrepeated/{entry.name}") is None and (run.link.is_stopped or not run.start.get("stopping")):
        run.memos.dispute(consent)
        run.link.stop_replay(
            f"{entry.place}: step `{entry.name}` has advanced a generator, whose position a replay cannot restore, and {use}; "
            "pass a list instead, and resume this session with `--accept-changes`, which continues without the change"
        )
