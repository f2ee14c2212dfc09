"""Finds the `Context` for code that is not given one."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING

from ..context import Context
from ..hooks import Current
from .replay.observation import describe
from .replay.scope import current_run
from .steps import current_attempt

if TYPE_CHECKING:
    from .instance import Instance

current_instance: ContextVar[Instance | None] = ContextVar("rekindle_instance", default=None)
"""Unlike `current_run`, it is also set in steps."""


def role_context() -> Context | None:
    """The context of the running role. None outside a session and inside a step."""
    instance = current_instance.get()
    return None if instance is None or current_run.get() is None else instance.context


def current() -> Current | None:
    """Returns the session, role and step of the running code, and whether it is replayed. None outside a session."""
    if (attempt := current_attempt.get()) is not None:
        return describe(attempt.call.run, attempt.call.name, attempt.true_number)
    return None if (run := current_run.get()) is None else describe(run)
