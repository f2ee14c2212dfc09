"""Finds the `Context` for code that is not given one."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING

from ..context import Context
from ..errors import UsageError
from ..hooks import Current
from .replay.observation import describe
from .replay.scope import current_run
from .steps import current_attempt, direct_call

if TYPE_CHECKING:
    from .instance import Instance

current_instance: ContextVar[Instance | None] = ContextVar("rekindle_instance", default=None)
"""Unlike `current_run`, it is also set in steps."""


def role_context() -> Context | None:
    """The context of the running role. None outside a session and inside a step."""
    instance = current_instance.get()
    return None if instance is None or current_run.get() is None else instance.context


def labels() -> dict[str, str]:
    """Returns the labels with which the session of the running step or role started, like `ctx.labels`.

    A step that is called outside a session has none, or those of `rekindle.testing.step_context`.

    Raises:
        UsageError: Neither a step nor a role is running.
    """
    attempt = current_attempt.get()
    if (run := attempt.call.run if attempt else current_run.get()) is not None:
        return run.labels
    if (call := direct_call.get()) is None:
        raise UsageError(
            "`rekindle.labels()` is only available in a step or a role; "
            "a test can use `with rekindle.testing.step_context(labels=...):`"
        )
    return dict(call.labels)


def current() -> Current | None:
    """Returns the session, role and step of the running code, and whether it is replayed. None outside a session."""
    if (attempt := current_attempt.get()) is not None:
        return describe(attempt.call.run, attempt.call.name, attempt.true_number)
    return None if (run := current_run.get()) is None else describe(run)
