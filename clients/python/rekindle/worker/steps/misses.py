"""Describes a step's attempt that has ended without a result, so that the agent can tell a failure from an unknown
outcome.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

from ...errors import NotExecuted, OutcomeUnknown, terminal_error
from .call import Call
from .lost_replies import is_lost_reply

Cause = Literal["raised", "terminal", "unsure", "timed_out", "unstorable", "interrupted"]
Lookup = Literal["unused", "failed", "empty"]


class Miss(NamedTuple):
    """The `failure` of a `complete` frame."""

    cause: Cause
    lookup: Lookup | None
    retry: bool
    keyed: bool = False
    """The code has read its idempotency key."""

    def released_outcome(self, call: Call) -> str:
        """The `outcome` of that frame, for the agents of releases that ignore `failure`."""
        if call.settles:
            is_unknown = self.lookup != "empty" and (self.cause != "terminal" or self.lookup == "failed")
        else:
            awaits_lookup = self.cause == "timed_out" and self.lookup is not None and not call.idempotent
            is_unknown = self.cause == "interrupted" or self.lookup == "failed" or awaits_lookup
        return "unknown" if is_unknown else "error"


def cause_of(error: BaseException) -> Cause:
    """Classifies what the code of a step has raised. With `NotExecuted`, the code knows better than the error's causes."""
    if isinstance(error, OutcomeUnknown) or (not isinstance(error, NotExecuted) and is_lost_reply(error)):
        return "unsure"
    return "raised" if terminal_error(error) is None else "terminal"
