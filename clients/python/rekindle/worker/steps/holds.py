"""Defines `Hold`, the settings and message for pausing a session when an AI framework's step, such as a tool call, may have acted.

Raising an error would let the model call the tool again, so the attempt records `CONTENT_TYPE` instead. Each replay then pauses
again, until a release declares the step idempotent or gives it a lookup, or an operator supplies its result.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from ...errors import StepTimeout

CONTENT_TYPE = "application/vnd.rekindle.held"


class Hold(NamedTuple):
    """How a step of a framework pauses."""

    subject: str
    """Such as "tool `refund`"."""
    declaration: str
    """Where the app sets its step options, with `OPTIONS` in their place."""
    supply: Callable[..., Awaitable[object]]
    """Takes an operator's value and the step's arguments, and returns the step's result."""
    covers: Callable[[BaseException], bool]
    """Whether an attempt's error leaves it in doubt, and would lead to another call."""

    def reason(self, error: BaseException) -> str:
        """The agent adds the commands."""
        cause = "timed out" if isinstance(error, StepTimeout | TimeoutError) else "was interrupted"
        repeatable, lookup = (self.declaration.replace("OPTIONS", it) for it in ('{"idempotent": True}', '{"unknown": find}'))
        return (
            f"{self.subject} {cause}, and its effect may have happened, so it does not run again. If it is safe to run "
            f"twice, declare `{repeatable}`, release and resume; `{lookup}` looks the result up instead. Otherwise ask "
            "its provider, and repair the step with what it returned, or with `--confirm NAME` in place of `--result` to run it again"
        )
