"""Side effects. A `Step` takes a `Call` through its attempts, and an `Attempt` runs the call's code once.

Stored values may name the public functions by this module's path, so they cannot move.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING

from ...errors import UsageError

if TYPE_CHECKING:
    from .attempt import Attempt

current_attempt: ContextVar[Attempt | None] = ContextVar("rekindle_attempt", default=None)


def idempotency_key() -> str:
    """Returns a UUID that identifies the running step, to pass to an external system.

    It is the same in every attempt and after every crash, and differs between sessions, roles and steps. A step that
    runs again after a rollback has compensated it, or with other arguments, has a new one.

    Raises:
        UsageError: No step is running.
    """
    if (attempt := current_attempt.get()) is None:
        raise UsageError("`rekindle.idempotency_key()` is only available inside a function that `ctx.step` runs")
    call = attempt.call
    return str(call.run.progress.derive_uuid(f"step/{call.origin or call.key}{call.execution and '@'}{call.execution}"))


def step_attempt() -> int:
    """Returns the number of the running step's attempt, starting at 1.

    Each retry increments it. An attempt that runs again after a crash keeps its number.

    Raises:
        UsageError: No step is running.
    """
    if (attempt := current_attempt.get()) is None:
        raise UsageError("`rekindle.step_attempt()` is only available inside a function that `ctx.step` runs")
    return attempt.number
