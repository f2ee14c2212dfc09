"""Names the objects of which each worker process has its own: `ctx`, `ctx.loaded`, globals, and their direct members. A record of a call
can then refer to such an object by its name, under which another process finds its own.
"""

from __future__ import annotations

import contextlib
import inspect
import sys
from collections.abc import Iterable, Iterator
from functools import cached_property
from importlib import import_module
from itertools import islice, repeat
from operator import is_
from types import FunctionType, ModuleType
from typing import Any

from ...source_files import is_own
from ..replay.run import RoleRun
from . import caches, packages

Path = tuple[Any, ...]
"""A module or one of the two scopes below, a variable, and possibly a member of its value."""

_CONTEXT, _CLOSURE = "<context>", "<closure>"
_MAX_MEMBERS = 256


class Residents:
    """A view for one call, because variables may be assigned at any time."""

    def __init__(self, run: RoleRun, function: object) -> None:
        self._run = run
        self.packages = packages.of(run)
        self._function = getattr(function, "func", function)

    def variable(self, value: object) -> Path | None:
        """The variable that holds the value."""
        return self._variables.get(id(value), (None,))[0]

    def is_variable(self, value: object) -> bool:
        """A faster test than `variable`."""
        variables: list[object] = []
        for scope in self._scopes():
            variables += _scope(self._run, scope).values()
        return any(map(is_, variables, repeat(value)))

    def path(self, value: object) -> Path | None:
        """The variable or member that holds the value."""
        return self.variable(value) or self._members.get(id(value))

    def is_loaded(self, value: object) -> bool:
        """Whether it is `ctx.loaded`, or a member of that."""
        return self._run.loaded is not None and id(value) in self._loaded and (self.path(value) or ())[1:2] == ("loaded",)

    def may_be_loaded(self, values: Iterable[object]) -> bool:
        """A faster test than `is_loaded`, for any of the values."""
        return not self._loaded.isdisjoint(map(id, values))

    def is_cached(self, value: object) -> bool:
        """Whether it is a client that a global function with `functools.cache` returns."""
        return id(value) in self._cached

    def _scopes(self) -> Iterable[str]:
        modules: tuple[Any, ...] = getattr(self._run.role.function, "__module__", None), getattr(self._function, "__module__", None)
        return dict.fromkeys([_CONTEXT, _CLOSURE, *filter(sys.modules.__contains__, modules)])

    @cached_property
    def _loaded(self) -> set[int]:
        return {id(self._run.loaded), *(id(member) for _, member in _members(self._run.loaded, self.packages))}

    @cached_property
    def _cached(self) -> set[int]:
        functions = [value for _, value in self._variables.values()]
        functions += [member for owner in functions if type(owner) is ModuleType for _, member in _members(owner, self.packages)]
        return {id(client) for function in functions for client in caches.clients(function)}

    @cached_property
    def _variables(self) -> dict[int, tuple[Path, Any]]:
        found: dict[int, tuple[Path, Any]] = {}
        for scope in self._scopes():
            for name, value in list(_scope(self._run, scope).items()):
                if not name.startswith("__"):
                    found.setdefault(id(value), ((scope, name), value))
        return found

    @cached_property
    def _members(self) -> dict[int, Path]:
        owners = reversed(self._variables.values())
        return {id(member): (*path, key) for path, owner in owners for key, member in _members(owner, self.packages)}


def at(run: RoleRun, path: Path) -> Any:
    """This process's object at a path, or None."""
    scope, name, *keys = path
    value = _scope(run, scope).get(name)
    for key in keys:
        value = dict(_members(value)).get(key)
    return value


def closure(function: object) -> Iterator[tuple[str, Any]]:
    """The captured variables that have a value."""
    if isinstance(function, FunctionType):
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
            with contextlib.suppress(ValueError):
                yield name, cell.cell_contents


def _scope(run: RoleRun, scope: str) -> dict[str, Any]:
    if scope == _CONTEXT:
        return {"ctx": run.context, "loaded": run.loaded}
    if scope == _CLOSURE:
        role = run.role.function
        return dict(closure(inspect.unwrap(role) if hasattr(role, "__wrapped__") else role))
    return vars(sys.modules.get(scope) or import_module(scope))


def _members(owner: Any, own: frozenset[str] | None = None) -> list[tuple[Any, Any]]:
    cls = type(owner)
    items: Iterable[tuple[Any, Any]] = ()
    if issubclass(cls, dict):
        items = dict.items(owner)
    elif issubclass(cls, list | tuple):
        items = enumerate(owner)
    elif cls.__name__ == "SimpleNamespace" or is_own(owner if cls is ModuleType else sys.modules.get(cls.__module__), own):
        with contextlib.suppress(AttributeError):
            items = object.__getattribute__(owner, "__dict__").items()
    return [(key, member) for key, member in list(islice(items, _MAX_MEMBERS)) if type(key) in (str, int)]
