"""What a call of `ctx.step` asks for."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import copy_context
from typing import TYPE_CHECKING, Any

from ...errors import OutcomeUnknown, StepTimeout
from ...retry import Retry
from ..transport.introspection import Answer
from .compensations import Compensation

if TYPE_CHECKING:
    from ..replay.run import RoleRun


class Call:
    """The function, arguments and options that all attempts of a step share."""

    retry: Retry | None = None
    timeout: float | None = None
    idempotent = False
    unknown: Callable[..., Any] | None = None
    compensation: Compensation | None = None
    """Lacks the step's outcome."""
    place: str | None = None
    """The line of the app that calls the step. None for a step of the runtime."""
    compensates: int | None = None
    execution = ""
    """Tells this call from one with the same key that a rollback has displaced."""
    limit_field = ""
    """The part of the `step` frame that names its limit."""
    grace: float | None = None
    """The session is stopping, and interrupts the code after so many seconds."""

    def __init__(self, run: RoleRun, key: str, name: str, function: Callable[..., Any], *arguments: Any) -> None:
        self.run = run
        self.key = key
        self.name = name
        self.function = function
        self.arguments = arguments
        self.keywords: dict[str, Any] = {}
        self.answer = Answer(loop=run.loop)
        self.context = copy_context()

    def roots(self) -> tuple[Any, ...]:
        """The objects that the step is given."""
        return (self.function, self.unknown, *self.arguments, *self.keywords.values())

    def timeout_error(self) -> StepTimeout:
        return StepTimeout(f"step `{self.name}` did not finish within {self.timeout or 0:g} s")

    def unknown_error(self) -> OutcomeUnknown:
        return OutcomeUnknown(
            f"a crash interrupted step `{self.name}`, and its effect may have happened; "
            "pass `idempotent=True` to run it again, or `unknown=` to look up its result"
        )
