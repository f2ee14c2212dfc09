"""Implements `connection_state`, which marks attributes such as a login token, so that a replay neither restores nor compares them."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import TypeVar

from .errors import UsageError

Class = TypeVar("Class", bound=type)

_ATTRIBUTE = "__rekindle_connection_state__"


def connection_state(*attributes: str) -> Callable[[Class], Class]:
    """Declares the attributes of a class that describe its connection, such as a token or the selected tenant.

    A new process has a new connection, so a replay neither restores nor compares these attributes. It repeats a step's
    changes to all others, also to private ones. Subclasses inherit the declaration, and may add to it.

    Args:
        attributes: Their names. Pass none if all attributes are data, except the connection itself.

    Raises:
        UsageError: An argument is not the name of an attribute, or the decorated object is not a class.
    """
    for name in attributes:
        if not (isinstance(name, str) and name.isidentifier()):
            raise UsageError(f'`connection_state` takes names of attributes, as in `@connection_state("_token")`, but got {name!r}')

    def declare(cls: Class) -> Class:
        if not isinstance(cls, type):
            raise UsageError(f"`connection_state` decorates a class, but got {cls!r}")
        setattr(cls, _ATTRIBUTE, frozenset(_mangled(cls, name) for name in attributes))
        declared.cache_clear()
        return cls

    return declare


@lru_cache(maxsize=1024)
def declared(cls: type) -> frozenset[str] | None:
    """None if neither the class nor a base has a declaration."""
    found = [vars(base)[_ATTRIBUTE] for base in cls.__mro__ if _ATTRIBUTE in vars(base)]
    return frozenset().union(*found) if found else None


def _mangled(cls: type, name: str) -> str:
    """The name under which Python stores `self.__name`."""
    return f"_{cls.__name__.lstrip('_')}{name}" if name.startswith("__") and not name.endswith("__") else name
