"""Runs steps, and defines the functions that a step's code may call, such as `idempotency_key` and `heartbeat`. A `Step` takes a `Call`
through its attempts, and an `Attempt` runs the call's code once.

Stored values may name the public functions by this module's path, so they cannot move.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, NamedTuple

from ... import codecs
from ...errors import PayloadError, UsageError

if TYPE_CHECKING:
    from .attempt import Attempt

current_attempt: ContextVar[Attempt | None] = ContextVar("rekindle_attempt", default=None)


class DirectCall(NamedTuple):
    """Stands for the attempt of a step that is called outside a session."""

    key: str
    attempt: int = 1
    may_repeat: bool = False
    labels: tuple[tuple[str, str], ...] = ()


direct_call: ContextVar[DirectCall | None] = ContextVar("rekindle_direct_call", default=None)


def _direct_call(function: str) -> DirectCall:
    if (call := direct_call.get()) is None:
        raise UsageError(
            f"`rekindle.{function}()` is only available inside a function that `ctx.step` runs; "
            "a test can use `with rekindle.testing.step_context():`"
        )
    return call


def idempotency_key() -> str:
    """Returns a UUID that identifies the running step, to pass to an external system.

    It is the same in every attempt and after every crash, and differs between sessions, roles and steps. A step that
    runs again after a rollback has compensated it, or with other arguments, has a new one.

    Raises:
        UsageError: No step is running.
    """
    if (attempt := current_attempt.get()) is None:
        return _direct_call("idempotency_key").key
    call = attempt.call
    call.has_read_key = True
    return str(call.run.progress.step_uuid(call.origin or call.key, call.execution))


def step_attempt() -> int:
    """Returns the number of the running step's attempt, starting at 1.

    Each failure increments it, whether a retry, a restart or a resume follows. An attempt that a crash has
    interrupted keeps its number.

    Raises:
        UsageError: No step is running.
    """
    if (attempt := current_attempt.get()) is None:
        return _direct_call("step_attempt").attempt
    return attempt.true_number


def step_cancelled() -> bool:
    """Returns whether the running step should end, because its session is stopping or its attempt has timed out.

    Nothing can interrupt a plain function, so a long one should ask regularly, and then raise. Outside a step, as in a
    test that calls the function directly, the answer is False.
    """
    return (attempt := current_attempt.get()) is not None and attempt.is_cancelled()


def remaining_time() -> float | None:
    """Returns the seconds until the running step, its session or an ancestor of that times out, whichever comes first.

    Pass them on to the calls that the step makes. The answer is None without any timeout, and outside a step. Only its
    own timeout applies to a step of a session that is stopping.
    """
    return None if (attempt := current_attempt.get()) is None else attempt.remaining_time()


def heartbeat(progress: Any = None) -> None:
    """Shows that the running step is alive, and reports its progress: JSON of at most 16 KiB, or None to keep the last.

    The cluster saves the latest about once per second, and when the attempt fails. Outside a step, it does nothing.
    """
    content_type, body = codecs.plain.encode_text(progress)
    if content_type not in ("", codecs.JSON) or len(body) > 16 << 10:
        raise PayloadError("the progress of a step must be JSON of at most 16 KiB")
    if (attempt := current_attempt.get()) is not None:
        attempt.pulse().beat(None if progress is None else bytes(body).decode())


def last_heartbeat(type: Any = None) -> Any:
    """Returns the last progress of this attempt or an earlier one, or None. A crash may lose the latest reports."""
    text = None if (attempt := current_attempt.get()) is None else attempt.pulse().progress
    return None if text is None else codecs.decode(codecs.JSON, text.encode(), type)
