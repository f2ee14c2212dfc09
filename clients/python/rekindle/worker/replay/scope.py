"""Defines `current_run`, the context variable that tells which role the running code belongs to."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .run import RoleRun

current_run: ContextVar[RoleRun | None] = ContextVar("rekindle_run", default=None)
"""Set in the code of a role, but not in its steps: a task that a step starts may serve a connection pool, and outlives
the role.
"""
