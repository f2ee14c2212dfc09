"""Keeps the app's hooks, which run before or around roles and steps, and defines `Recovery` and `Current`, which describe a run."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple

from .errors import AppError
from .interactive import allows_redefinition

Hook = Callable[..., Any]


class Recovery(NamedTuple):
    """Why a role was restarted, and from where.

    It differs between a run and its replay, so it must not influence the role's messages or steps.

    Attributes:
        session: The session's id.
        role: The role's name.
        reason: "crash", "exception", "violation", "agent", "dependency", "rejuvenation" or "disagreement".
        cause: A sentence for people.
        from_checkpoint: Whether the role resumes from a checkpoint, and not from its beginning.
        replay: The number of recorded events that the role repeats before it does anything new.
    """

    session: str
    role: str
    reason: str
    cause: str
    from_checkpoint: bool
    replay: int

    @classmethod
    def of(cls, start: Mapping[str, Any], from_checkpoint: bool) -> Recovery | None:
        """Reads a `start` frame."""
        if not (keys := start.get("recovery")):
            return None
        return cls(start["session"], start["role"], keys["reason"], keys["cause"], from_checkpoint, keys["replay"])


class Current(NamedTuple):
    """Where code runs. It is for logs, metrics and error reports, and must not influence a role's calls.

    Attributes:
        app: The app's name.
        workflow: The workflow's name; None in a session of the app's own protocol.
        session: The session's id.
        role: The role's name.
        step: The step's name; None in the role's own code.
        attempt: The value of `step_attempt()`; None in the role's own code.
        replaying: Whether the role repeats code that has run before. It is false in a step.
    """

    app: str
    workflow: str | None
    session: str
    role: str
    step: str | None
    attempt: int | None
    replaying: bool


Around = Callable[[Current], AbstractContextManager[Any]]


def around(decorator: str, function: Hook) -> Around:
    """Accepts a generator function, or a function that returns a context manager."""
    try:
        inspect.signature(function).bind(None)
        inner = inspect.unwrap(function)
        is_valid = not (inspect.iscoroutinefunction(inner) or inspect.isasyncgenfunction(inner))
    except TypeError:
        is_valid = False
    if not is_valid:
        raise AppError(f"a function for `app.{decorator}` must be a plain `def hook(current)` that yields once")
    return contextmanager(function) if inspect.isgeneratorfunction(function) else function


class Hooks:
    """The functions of one decorator, by role."""

    def __init__(self, decorator: str, parameters: tuple[str, ...]) -> None:
        self._decorator = decorator
        self._parameters = parameters
        self._functions: dict[str | None, Hook] = {}

    def decorate(self, arguments: tuple[Any, ...]) -> Any:
        """Implements a decorator that is used bare, for all roles, or is called with names of roles."""
        if len(arguments) == 1 and callable(arguments[0]):
            return self._add((), arguments[0])
        if not all(isinstance(role, str) for role in arguments):
            raise AppError(f'`app.{self._decorator}` takes names of roles: write `@app.{self._decorator}("name")`')
        return lambda function: self._add(arguments, function)

    def _add(self, roles: tuple[str, ...], function: Hook) -> Hook:
        try:
            inspect.signature(function).bind(*self._parameters)
        except TypeError:
            expected = f"def {getattr(function, '__name__', 'hook')}({', '.join(self._parameters)})"
            raise AppError(f"a function for `app.{self._decorator}` must be declared as `{expected}`") from None
        for role in roles or (None,):
            if role in self._functions and not allows_redefinition():
                raise AppError(f"`app.{self._decorator}` is used twice for {f'role `{role}`' if role else 'all roles'}")
            self._functions[role] = function
        return function

    def get(self, role: str, or_general: bool = True) -> Hook | None:
        """The role's own function, or else the one for all roles."""
        return self._functions.get(role) or (self._functions.get(None) if or_general else None)

    def check(self, roles: Collection[str]) -> None:
        """Verifies that each function belongs to one of these roles."""
        for role in self._functions:
            if role is not None and role not in roles:
                known = ", ".join(roles)
                raise AppError(f"`app.{self._decorator}` names `{role}`, but the roles with code are {known}")


async def call(hook: Hook, *arguments: Any) -> Any:
    """Calls a function that may be sync or async."""
    outcome = hook(*arguments)
    return await outcome if inspect.isawaitable(outcome) else outcome
