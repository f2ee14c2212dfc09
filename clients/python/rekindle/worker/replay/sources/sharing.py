"""Gives the real time, and not the replayed one, to an object that sessions share, such as a rate limiter.

A replay reads past times. A limiter that another session has used since would find that time runs backwards, and wait for the difference.
"""

from __future__ import annotations

import contextlib
import dis
import functools
import gc
from collections import deque
from collections.abc import Callable, Iterable
from types import CodeType, FrameType, FunctionType, MemberDescriptorType, ModuleType

from ....source_files import is_own

_MIN_LAG_SECONDS = 0.01
_MAX_RESERVED_SECONDS = 3600.0
_MAX_DEPTH = 5
_MAX_OBJECTS = 50_000


class SharedObjects:
    """`roots` returns the role's `ctx`, and the objects of the process that the role reaches without a global variable."""

    _lead = 0.0
    """The seconds by which the virtual time of the test kit has been ahead."""

    def __init__(self, roots: Callable[[], tuple[object, ...]], is_virtual: bool) -> None:
        self._roots, self._is_virtual = roots, is_virtual

    def time_for(self, caller: FrameType, seconds: float, real: float) -> float:
        """Returns the role's `seconds`, unless the caller maintains a later time of that clock in the process's state."""
        if self._is_virtual:
            SharedObjects._lead = max(SharedObjects._lead, seconds - real)
            real += SharedObjects._lead
        if seconds > real - _MIN_LAG_SECONDS:
            return seconds
        code, variables = caller.f_code, caller.f_locals
        owner = variables.get(code.co_varnames[0]) if code.co_argcount else None
        attributes, names = _assigned(code)

        def holds_later_time(values: Iterable[object]) -> bool:
            return any(type(it) is float and seconds < it < real + _MAX_RESERVED_SECONDS for it in values)

        is_global = holds_later_time(map(caller.f_globals.get, names))
        members = _members(owner)
        is_member = holds_later_time(map(members.get, attributes)) or holds_later_time(
            it[-1] for it in members.values() if (type(it) is list or type(it) is deque) and it
        )
        if not (is_global or is_member):
            return seconds
        context, *roots = self._roots()
        is_role = any(it is context for it in variables.values())
        return real if not is_role and (is_global or _is_reachable(owner, roots, caller)) else seconds


@functools.lru_cache(maxsize=1024)
def _assigned(code: CodeType) -> tuple[list[str], list[str]]:
    """The attributes and the global variables that a function sets."""
    instructions = list(dis.get_instructions(code))
    return [it.argval for it in instructions if it.opname == "STORE_ATTR"], [it.argval for it in instructions if it.opname == "STORE_GLOBAL"]


def _members(owner: object) -> dict[str, object]:
    """Its attributes and slots. No `__getattr__` of a proxy runs."""
    members: dict[str, object] = {}
    for name, slot in (it for cls in type(owner).__mro__ for it in vars(cls).items() if type(it[1]) is MemberDescriptorType):
        with contextlib.suppress(AttributeError):
            members[name] = slot.__get__(owner)
    with contextlib.suppress(AttributeError):
        members.update(object.__getattribute__(owner, "__dict__"))
    return members


def _is_reachable(target: object, roots: list[object], frame: FrameType | None) -> bool:
    """Whether the roots or the global variables of the calling functions lead to it."""
    while frame is not None:
        roots.append(frame.f_globals)
        frame = frame.f_back
    seen: set[int] = set()
    for _ in range(_MAX_DEPTH):
        fresh = {id(it): it for it in roots if id(it) not in seen}
        seen |= fresh.keys()
        if id(target) in seen or len(seen) > _MAX_OBJECTS:
            break
        roots = [child for it in fresh.values() for child in _children(it)]
    return id(target) in seen


def _children(value: object) -> list[object]:
    if type(value) is FunctionType:
        return gc.get_referents(*value.__closure__ or ())
    if type(value) is ModuleType:
        return [*vars(value).values()] if is_own(value) else []
    return gc.get_referents(value)
