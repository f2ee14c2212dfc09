"""Encodes and decodes the recorded failure of a step's attempt: its exception, its traceback, and whether and when it is retried."""

from __future__ import annotations

import json

from ..errors import InvalidRequest, QueueFull, StepError, TerminalError, UnknownSession, printable, summary
from ..tracebacks import short_traceback
from . import exact
from .envelope import Body, Encoded, join, size
from .limits import LOGGED_BYTES, check_size

# The cluster keeps 4 KiB of a role's traceback, which includes that of the step.
_ROLE_TRACEBACK_BYTES = 3900
_STEP_TRACEBACK_BYTES = 2800
_REFUSAL_TYPE = "application/vnd.rekindle.refusal+json"
_REFUSALS = {error.code: error for error in (QueueFull, UnknownSession)}


class StepTraceback(Exception):
    """The last cause of a recorded exception: shows where the step raised it."""

    # Every traceback formatter prints these as the heading, and omits the module `builtins`.
    __module__ = "builtins"
    __qualname__ = "The step failed"


def format_traceback(error: BaseException, limit: int = _ROLE_TRACEBACK_BYTES) -> str:
    """Formats a traceback that fits in a session's log."""
    return printable(short_traceback(error, limit))


def encode(error: BaseException, retry: bool, delay_ms: int | None = None) -> Encoded:
    """Encodes `error`, or a substitute if it would come back different.

    The decision to `retry`, and any delay that the step has asked for, are recorded too, because a substitute would not match the policy.
    """
    details = {"retry": retry, "traceback": format_traceback(error, _STEP_TRACEBACK_BYTES)}
    if delay_ms is not None:
        details["delay_ms"] = delay_ms
    try:
        encoded = exact.encode({"error": error, **details})
        if size(encoded) > LOGGED_BYTES:
            # It may fit without its cause.
            encoded = check_size(exact.encode({"error": error, **details}, notes=False), "the exception", LOGGED_BYTES)
        copy = exact.decode(*join(encoded))["error"]
        # A future cannot carry StopIteration.
        if isinstance(copy, Exception) and not isinstance(copy, StopIteration) and summary(copy) == summary(error):
            return encoded
    except Exception:
        pass
    substitute = TerminalError if isinstance(error, TerminalError) else StepError
    return exact.encode({"error": substitute(summary(error)), **details})


def decode(content_type: str, body: Body) -> tuple[Exception, bool]:
    """Returns the exception, and whether the step is attempted again."""
    if content_type == _REFUSAL_TYPE:
        refusal = json.loads(bytes(body))
        return _REFUSALS.get(refusal["code"], InvalidRequest)(refusal["message"]), refusal["retry"]
    record = exact.decode(content_type, body)
    error: Exception = record["error"]
    root: BaseException = error
    while root.__cause__ is not None:
        root = root.__cause__
    # Frozen dataclasses reject ordinary assignment.
    BaseException.__setattr__(root, "__cause__", StepTraceback("\n" + record["traceback"].rstrip()))
    return error, record["retry"]


def delay_ms(content_type: str, body: Body) -> int | None:
    """Returns the wait before the next attempt, if the step has asked for one."""
    return None if content_type == _REFUSAL_TYPE else exact.decode(content_type, body).get("delay_ms")
