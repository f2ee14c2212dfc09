"""Finds the `Context` for code that is not given one."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING

from ..context import Context
from .replay.scope import current_run

if TYPE_CHECKING:
    from .instance import Instance

current_instance: ContextVar[Instance | None] = ContextVar("rekindle_instance", default=None)
"""Unlike `current_run`, it is also set in steps."""


def role_context() -> Context | None:
    """The context of the running role. None outside a session and inside a step."""
    instance = current_instance.get()
    return None if instance is None or current_run.get() is None else instance.context
