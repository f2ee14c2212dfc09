"""Runs the reads and writes of an OpenAI Agents SDK `Session`, which stores a conversation, as steps.

A replay skips the writes. A session in memory has lost them with its process, so it gets them again before its next use.
"""

from __future__ import annotations

import functools
import weakref
from collections import deque
from typing import Any
from uuid import UUID

from ..ai import steps
from ..errors import OutcomeUnknown, UsageError
from ..worker.replay.run import NextCheckpoint, RoleRun
from ..worker.replay.scope import current_run
from . import settings
from .wrappers import Function, deferred

_ATTRIBUTE = "_rekindle_memory"
_DECLARATION = "rekindle_in_memory"
_OPTIONS: dict[str, steps.Options] = {
    "get_items": steps.READ,
    "add_items": {},
    "pop_item": {},
    "clear_session": steps.REPEATABLE,
}

_unchecked: weakref.WeakKeyDictionary[RoleRun, set[object]] = weakref.WeakKeyDictionary()
"""The stored conversations to which, according to its journal, a role has added items."""


def instrument(session: Any) -> None:
    """Wraps the methods of a session, once."""
    if _ATTRIBUTE not in vars(session):
        setattr(session, _ATTRIBUTE, _Memory(session))


def _is_in_memory(session: Any) -> bool | None:
    """None for a class of the app that does not declare it."""
    if (declared := getattr(session, _DECLARATION, None)) is not None:
        return bool(declared)
    if (underlying := getattr(session, "underlying_session", None)) is not None:
        return _is_in_memory(underlying)
    if (url := getattr(getattr(session, "_engine", None), "url", None)) is not None:
        return url.drivername.startswith("sqlite") and url.database in (None, "", ":memory:")
    if hasattr(session, "db_path"):
        return str(session.db_path) == ":memory:"
    return False if type(session).__module__.startswith("agents.") else None


def _release(checkpoint: NextCheckpoint) -> None:
    checkpoint.holds -= 1


class _Memory:
    def __init__(self, session: Any) -> None:
        self._name = type(session).__name__
        self._identity = self._name, getattr(session, "session_id", None)
        self._is_in_memory = _is_in_memory(session)
        self._originals = {name: getattr(session, name) for name in _OPTIONS if hasattr(session, name)}
        self._written: set[UUID] = set()
        self._missing: deque[steps.Body] = deque()
        self._roles: weakref.WeakSet[RoleRun] = weakref.WeakSet()
        self._compacts = hasattr(session, "run_compaction")
        for name, original in self._originals.items():
            setattr(session, name, self._wrap(name, original))

    def _wrap(self, name: str, original: Function) -> Function:
        @functools.wraps(original)
        async def wrapper(*args: Any, **kwargs: Any) -> Any:
            run = current_run.get()
            if run is not None and settings.active() is not None:
                return await self._in_run(run, name, args, kwargs)
            if run is not None and not self._is_in_memory:
                steps.warn(f"the role calls `{self._name}.{name}`, which each replay repeats: call it in a step")
            await self._restore()
            return await deferred(original, *args, **kwargs)()

        return wrapper

    async def _in_run(self, run: RoleRun, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        call = deferred(self._originals[name], *args, **kwargs)
        scope = {"wrapper": kwargs["wrapper"]} if "wrapper" in kwargs else {}
        read = functools.partial(deferred, self._originals["get_items"], **scope)
        write_id = self._begin_write(run) if self._is_in_memory and name != "get_items" else None
        items = list(args[0]) if name == "add_items" else []
        has_run = False

        async def access(is_in_doubt: bool = False) -> Any:
            nonlocal has_run
            has_run = True
            if self._compacts:
                steps.warn(self._compaction_problem())
            await self._restore()
            await self._check(run, read())
            is_stored = is_in_doubt and await read(len(items))() == items
            result = None if is_stored else await call()
            if write_id is not None:
                self._written.add(write_id)
            return result

        key, argument = f"session.{name}", steps.digest(items) if name == "add_items" else None
        try:
            result = await steps.run(key, access, _OPTIONS[name], argument)
        except OutcomeUnknown:
            if name != "add_items":
                raise
            result = await steps.run(key, functools.partial(access, True), steps.REPEATABLE, argument)
        if self._compacts and not has_run:
            raise UsageError(self._compaction_problem())
        if write_id is not None and write_id not in self._written:
            self._written.add(write_id)
            self._missing.append(call)
        elif not has_run and not self._is_in_memory and name != "get_items":
            unchecked = _unchecked.setdefault(run, set())
            (unchecked.add if items else unchecked.discard)(self._identity)
        return result

    def _begin_write(self, run: RoleRun) -> UUID:
        """Returns an id that is the same on replay, because the session object may outlive the role's instance."""
        if run not in self._roles:
            self._roles.add(run)
            # Only a replay from the start rebuilds the conversation.
            run.checkpoint.holds += 1
            weakref.finalize(self, _release, run.checkpoint)
        return run.progress.derive_uuid(run.progress.key("session-write"))

    def _compaction_problem(self) -> str:
        return (
            f"a replay cannot repeat the compactions of a `{self._name}`, or count their usage: give the run an "
            "underlying session in a database instead, and call `run_compaction` in a step"
        )

    async def _restore(self) -> None:
        while self._missing:
            await self._missing.popleft()()

    async def _check(self, run: RoleRun, read: steps.Body) -> None:
        if self._identity not in _unchecked.get(run, ()):
            return
        if not await read():
            problem = f"the `{self._name}` has lost the conversation that this role stored before a wait or a crash"
            if self._is_in_memory is None:
                raise UsageError(
                    f"{problem}\nhint: give its class the attribute `{_DECLARATION} = True` if it keeps items in "
                    "memory, or `False` if they may expire"
                )
            steps.warn(f"{problem}: it was cleared, has expired, or is stored on another host")
        _unchecked[run].discard(self._identity)
