"""Encodes functions with their arguments and captured variables, so that another process can call them, as to compensate a step.

Stored values name `Packed` by this module's path, so it cannot move.

A role that may roll back also records the call of a step with a compensation before it starts. Arguments and captured
variables may be values that a step could return, functions, `ctx`, and `ctx.loaded` or globals with their direct
members. The limit is 1 MiB for a compensation and 768 KiB, as a JSON string, for a call. Otherwise the role logs a
warning, and a checkpoint that cannot encode a compensation raises `PayloadError`.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from importlib import import_module
from types import FunctionType, ModuleType
from typing import Any

from ... import codecs
from ...codecs import attrs_classes, exact
from ...codecs.envelope import Substitute
from ...codecs.plain import is_secret
from ...errors import PayloadError
from ..replay.run import RoleRun
from ..values import residents
from .residents import find

OMITTED = "\0omitted"
"""Stands for a value that was not stored."""
_MAX_VALUE_BYTES = 64 << 10


@dataclass
class Packed:
    """An encoded value that may hold lambdas, nested functions and objects of the process."""

    content_type: str
    body: bytes
    has_residents: bool
    """It can be unpacked only after the role's `on_load` function has run."""

    def unpack(self) -> Any:
        """Returns the value.

        Raises:
            PayloadError: The code no longer has something to which the value refers.
        """
        return exact.decode(self.content_type, self.body)


def pack(run: RoleRun, function: object, *rest: object, stores_secrets: bool = False) -> Packed:
    """Encodes the tuple `(function, *rest)`.

    Only a checkpoint needs `stores_secrets`. A replay rebuilds a `SecretStr` or an attrs object, which may be a client, and so has
    the present token if it was rotated.

    Raises:
        PayloadError: Another process could not rebuild it.
    """
    known, has_residents = residents.Residents(run, function), False

    def substitute(value: Any) -> partial[Any] | None:
        nonlocal has_residents
        if isinstance(value, FunctionType):
            from ...codecs import functions

            return functions.describe(undecorated(value))
        if isinstance(value, ModuleType):
            return partial(import_module, value.__name__)
        if (path := known.path(value)) is None:
            is_stored = stores_secrets and (is_secret(type(value)) or attrs_classes.fields(type(value)) is not None)
            return partial(exact.decode, *exact.unmasked(value, exact.encode(value))) if is_stored else None
        has_residents = True
        return partial(find, path, type(value).__qualname__)

    content_type, body = codecs.join(exact.encode((function, *rest), substitute=substitute, tables=True))
    return Packed(content_type, body, has_residents)


def pack_storable(function: object, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> codecs.Encoded:
    """Like `pack`, with `OMITTED` for each value that cannot be stored. Of a local function, it has only the values."""
    from ...codecs import functions

    seen: set[int] = set()

    def substitute(value: Any) -> partial[Any] | str:
        if not isinstance(value, FunctionType) or id(value) in seen:
            return OMITTED
        seen.add(id(value))
        value = undecorated(value)
        cells = dict.fromkeys(value.__code__.co_freevars, OMITTED) | dict(residents.closure(value))
        defaults = {"__defaults__": value.__defaults__ or (), "__kwdefaults__": value.__kwdefaults__ or {}}
        return partial(functions.build, "", "", "", None, {name: small(it) for name, it in cells.items()}, defaults)

    def small(value: Any) -> Any:
        if isinstance(value, partial):
            return partial(value.func, *map(small, value.args), **{name: small(it) for name, it in value.keywords.items()})
        return value if fits(value, _MAX_VALUE_BYTES, lambda _: OMITTED) else OMITTED

    values = tuple(map(small, arguments)), {name: small(it) for name, it in keywords.items()}
    return exact.encode((small(function), *values), substitute=substitute)


def fits(value: object, limit_bytes: int, substitute: Substitute | None = None) -> bool:
    """Whether a value can be encoded within a size."""
    try:
        return codecs.size(exact.encode(value, substitute=substitute, tables=True)) <= limit_bytes
    except PayloadError:
        return False


def undecorated(function: FunctionType) -> FunctionType:
    """Removes `@rekindle.step`, which does nothing inside a step."""
    inner = getattr(function, "__wrapped__", None)
    is_step = function.__globals__.get("__name__") == "rekindle.steps"
    return inner if is_step and isinstance(inner, FunctionType) else function
