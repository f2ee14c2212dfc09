"""Tells which instance, and which step attempt, the running code belongs to."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .instance import Instance
    from .steps import Step

current_instance: ContextVar[Instance | None] = ContextVar("rekindle_instance", default=None)
"""Set in the code of a role, but not in its steps: a task that a step starts may serve a connection pool, and outlives
the role.
"""

current_step: ContextVar[tuple[Step, int] | None] = ContextVar("rekindle_step", default=None)
"""The step and the request number of its attempt."""
