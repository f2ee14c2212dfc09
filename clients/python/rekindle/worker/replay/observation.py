"""Runs the user's `around_step` and `around_role` hooks, and logs the failure of a step's attempt or a role's run.

Invariant: nothing that those tools do, raise or return reaches the role or the journal.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from ...errors import summary
from ...hooks import Around, Current
from ...masking import masked
from ...tracebacks import user_traceback

if TYPE_CHECKING:
    from .run import RoleRun

FAILURE_LOGGER = "rekindle.failures"


def describe(run: RoleRun, step: str | None = None, attempt: int | None = None) -> Current:
    """The place of a role's code, or of one of its steps."""
    start, is_replaying = run.start, step is None and run.cursor.is_replaying
    workflow = start.get("workflow") or None
    return Current(run.resources.app, workflow, start["session"], start["role"], step, attempt, is_replaying)


class Observation:
    """Enters the hooks when it is created. It must end in the same context."""

    def __init__(self, hooks: Sequence[Around], current: Current, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._entered: list[tuple[Around, contextlib.AbstractContextManager[Any]]] = []
        for hook in hooks:
            try:
                manager = hook(current)
                manager.__enter__()
                self._entered.append((hook, manager))
            except BaseException as problem:
                self._report(hook, problem)

    def end(self, error: BaseException | None) -> None:
        """Leaves the hooks, innermost first."""
        traceback = None if error is None else error.__traceback__
        while self._entered:
            hook, manager = self._entered.pop()
            try:
                manager.__exit__(None if error is None else type(error), error, traceback)
            except BaseException as problem:
                if problem is not error:
                    self._report(hook, problem)
            if error is not None:
                BaseException.with_traceback(error, traceback)

    def _report(self, hook: Around, problem: BaseException) -> None:
        self._warn(f"hook `{getattr(hook, '__name__', type(hook).__name__)}` raised {summary(problem)}")


def log_failure(current: Current, error: BaseException, level: int = logging.ERROR) -> None:
    """Logs an exception, which is how error trackers learn of it."""
    message = "role `%(role)s` of session `%(session)s` failed"
    if current.step is not None:
        message = "attempt %(attempt)d of step `%(step)s` in session `%(session)s` failed"
    fields = current._asdict() | {"step": masked(current.step or "")}
    # A handler or filter may raise.
    with contextlib.suppress(Exception):
        logger, traceback = logging.getLogger(FAILURE_LOGGER), user_traceback(error)
        if (hidden := masked(traceback)) == traceback:
            logger.log(level, message, fields, exc_info=(type(error), error, error.__traceback__))
        else:
            logger.log(level, f"{message}\n%(traceback)s", fields | {"traceback": hidden.rstrip()})
