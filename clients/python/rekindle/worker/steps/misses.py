"""Collects the facts about a step's attempt that has ended without a result. The agent grades it, and decides what follows."""

from __future__ import annotations

import sys
from typing import Literal, TypedDict

from ... import source_files
from ...errors import NotExecuted, OutcomeUnknown, TerminalError, leaves, terminal_error
from ...retry import RetryAfter
from . import lost_replies

Cause = Literal["raised", "terminal", "unsure", "timed_out", "unstorable", "interrupted"]
Lookup = Literal["unused", "failed", "empty"]
Refusals = tuple[type[BaseException], ...]

_MAX_ERRORS = 64


class ErrorFacts(TypedDict, total=False):
    """One error in a chain of causes."""

    refusal: bool
    status: int | None
    suppressed: bool


class Miss(TypedDict, total=False):
    """The `failure` of a `complete` frame."""

    cause: Cause
    lookup: Lookup | None
    retry: bool
    pause: bool
    keyed: bool
    delay_ms: int | None
    errors: list[ErrorFacts]
    refused: bool
    unsent: bool


def cause_of(error: BaseException) -> Cause:
    """Classifies what the code of a step has raised. With `NotExecuted`, the code knows better than the error's causes."""
    if isinstance(error, OutcomeUnknown) or (not isinstance(error, NotExecuted) and lost_replies.is_lost_reply(error)):
        return "unsure"
    return "raised" if terminal_error(error) is None else "terminal"


def of_error(error: BaseException, refusals: Refusals) -> Miss:
    """What the error shows. `refusals` are those of the step."""
    shown = {id(it) for it in lost_replies.chain(error, with_suppressed=False)}
    links = [it for it in lost_replies.chain(error, with_suppressed=True) if leaves(it)[0] is it]
    facts = (ErrorFacts(refusal=_is_refusal(it, refusals), status=lost_replies.status_of(it), suppressed=id(it) not in shown) for it in links)
    distinct = list({tuple(it.values()): it for it in facts}.values())
    is_declared = all(isinstance(it, (NotExecuted, *refusals)) and not isinstance(it, OutcomeUnknown) for it in leaves(error))
    return Miss(cause=cause_of(error), errors=distinct[:_MAX_ERRORS], refused=is_declared, unsent=lost_replies.is_unsent(error))


def _is_refusal(error: BaseException, refusals: Refusals) -> bool:
    """The app raises a class of its own on purpose, unlike a library's or a built-in one. A declaration replaces that guess."""
    if isinstance(error, (TerminalError, NotExecuted, RetryAfter, *refusals)):
        return True
    module = type(error).__module__
    return not refusals and module.partition(".")[0] != "rekindle" and source_files.is_own(sys.modules.get(module))
