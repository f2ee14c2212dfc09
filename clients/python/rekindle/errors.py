"""The exceptions of this package. Each has a stable `code`."""

from __future__ import annotations

import asyncio
import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .client.models import SessionInfo


class RekindleError(Exception):
    """Base class of all errors of this package."""

    code = "ERROR"


class AppError(RekindleError, ValueError):
    """An app is declared incorrectly or cannot be loaded."""

    code = "INVALID_APP"


class UsageError(RekindleError, RuntimeError):
    """A function was called where it cannot work, such as `ctx.send` inside a step."""

    code = "USAGE"


class PayloadError(RekindleError, ValueError, TypeError):
    """A value cannot be encoded, or does not match its annotation."""

    code = "PAYLOAD"


class PayloadTooLarge(PayloadError):
    """An encoded value exceeds a size limit."""

    code = "LIMIT"


class TerminalError(RekindleError):
    """Raise this in a role or step to fail the session without a retry. Compensations run."""

    code = "TERMINAL"


class CsvError(TerminalError):
    """A CSV file is missing, damaged or ambiguous, or a row does not fit its type. The message names the line."""

    code = "CSV"


class StepError(RekindleError):
    """Replaces an exception of a step that cannot be recorded with its own type and arguments.

    A step's exception is recorded with its class, arguments, attributes and up to three `__cause__`s. Attributes that
    cannot be encoded are dropped. `Retry(on=...)` sees the original. The errors of HTTP libraries keep their status and
    headers, and those of httpx, httpx2 and requests also 64 KiB of body and the request's method and URL. Those of
    psycopg, psycopg2 and asyncpg keep `sqlstate` or `pgcode` and the server's diagnostics, also as SQLAlchemy's `orig`.
    Those of grpc keep `code()` and `details()`.

    If the class cannot be imported, like botocore's `NoSuchKey`, or an argument cannot be encoded, the role gets this
    error. It is also an instance of the nearest importable class that is not built in, with the same attributes and
    message, so `except ClientError` still works.
    """

    code = "STEP"


if sys.version_info >= (3, 11):
    _TimeoutError = TimeoutError
else:

    class _TimeoutError(TimeoutError, asyncio.TimeoutError):
        pass


class Timeout(RekindleError, _TimeoutError):
    """A `timeout=` argument has passed. The session continues."""

    code = "TIMEOUT"


class StepTimeout(StepError, Timeout):
    """An attempt of a step exceeded its `timeout`.

    A thread cannot be stopped, so a plain step that times out may still take effect. The session's log reports that.

    * If a retry would follow, the attempt stays open until the thread ends, and a success counts as the step's result.
      After 30 s or ten timeouts, whichever is longer, the step raises this error without a retry. An idempotent step
      without a compensation is retried after `cancel_grace`.
    * If no retry follows, the step raises this error at once, and a later success is compensated immediately. If the
      step then runs again, after `session resume` or a rollback, it has a new idempotency key.
    * If the step runs again under the same key before the thread ends, and is idempotent, has a lookup or reads its
      key, both runs share one effect. The late success is then not compensated.

    A coroutine that blocks the event loop cannot be cancelled, and is treated alike. If it keeps blocking, the agent
    kills the worker, and the attempt fails with this error.
    """

    code = "STEP_TIMEOUT"


class OutcomeUnknown(StepError):
    """A crash interrupted a step that is not idempotent, and no lookup has answered. Its effect may have happened."""

    code = "OUTCOME_UNKNOWN"


class NotExecuted(RekindleError):
    """Raise this in a step's `unknown=` lookup if the effect did not happen. The step then runs.

    If the step itself raises it, the attempt is a plain failure, even if a lost connection has caused it.
    """

    code = "NOT_EXECUTED"


class Aborted(BaseException):
    """Unwinds a role that leaves its process: it was evicted, rolled back, paused or terminated. Do not catch it.

    It is not a `CancelledError`, so that handlers for the cancellation of the session do not run.
    """


class SessionError(RekindleError):
    """A session has no result.

    Attributes:
        reason: The cause that the cluster recorded.
        session: The session's state; None under `rekindle.testing`.
    """

    is_of_child = False
    """A role has got it from one of its children, so every replay gets it too."""

    def __init__(self, message: str, reason: str = "", session: SessionInfo | None = None) -> None:
        super().__init__(message)
        self.reason = reason
        self.session = session


class SessionFailed(SessionError):
    """A role raised `TerminalError`, or the input did not decode."""

    code = "FAILED"


class SessionCancelled(SessionError):
    """The session was cancelled."""

    code = "CANCELLED"


class SessionTimedOut(SessionError):
    """The session was cancelled because its timeout passed."""

    code = "TIMED_OUT"


class SessionTerminated(SessionError):
    """The session was terminated."""

    code = "TERMINATED"


class SessionPaused(SessionError):
    """The session is paused and can be resumed."""

    code = "PAUSED"


class ClientError(RekindleError):
    """The cluster rejected a call or could not be reached.

    Attributes:
        retry_after: Seconds after which the call may succeed, if the cluster gave a time.
    """

    def __init__(self, message: str, code: str | None = None, retry_after: float | None = None) -> None:
        super().__init__(message)
        self.code = code or self.code
        self.retry_after = retry_after


class Unavailable(ClientError, ConnectionError):
    """No leader answered in time. The call may have taken effect."""

    code = "UNAVAILABLE"


class UnknownApp(ClientError, LookupError):
    """No app of this name is deployed."""

    code = "UNKNOWN_APP"


class UnknownWorkflow(UnknownApp):
    """The app has no workflow of this name, or has several and none was named. The message lists them."""

    code = "UNKNOWN_WORKFLOW"


class UnknownSession(ClientError, LookupError):
    """No session has this id."""

    code = "UNKNOWN_SESSION"


class SessionExists(ClientError):
    """The id belongs to a session of another app or workflow."""

    code = "SESSION_EXISTS"


class InputMismatch(ClientError):
    """The id belongs to a session with another input.

    Attributes:
        session: The handle of that session. None from `sql.start_in`, which does not contact the cluster.
    """

    code = "INPUT_MISMATCH"
    session: Any = None


class OrphanedStepsWarning(UserWarning):
    """`result` found effects that may stay although the session's run does not account for them."""


class SessionEnded(ClientError):
    """The call needs a session that has not finished."""

    code = "SESSION_ENDED"


class SessionErased(ClientError):
    """The session has finished, and its values were erased."""

    code = "SESSION_ERASED"


class SessionLives(ClientError):
    """The call needs a session that has finished or stopped running."""

    code = "SESSION_LIVES"


class NotPaused(ClientError):
    """The call needs a paused session."""

    code = "NOT_PAUSED"


class StaleQuestion(ClientError):
    """The question was already answered, or a recovery has undone it."""

    code = "STALE_QUESTION"


class QueueFull(ClientError):
    """The app's queue is full; see `retry_after`."""

    code = "QUEUE_FULL"


class HistoryFull(ClientError):
    """The disk budget for finished sessions is used up."""

    code = "HISTORY_FULL"


class InvalidRequest(ClientError, ValueError):
    """An argument or a setting of the client is invalid."""

    code = "INVALID"


class ProtocolError(ClientError):
    """The session's protocol does not allow the call."""

    code = "PROTOCOL"


class LimitExceeded(ClientError):
    """The call exceeds a limit of the cluster."""

    code = "LIMIT"


class Unauthenticated(ClientError):
    """The cluster requires a valid token or its secret."""

    code = "UNAUTHENTICATED"


class Forbidden(ClientError):
    """The token lacks the permission."""

    code = "FORBIDDEN"


def terminal_error(error: BaseException) -> TerminalError | None:
    """Finds a `TerminalError`, also inside the exception group of a `TaskGroup`."""
    return next((leaf for leaf in leaves(error) if isinstance(leaf, TerminalError)), None)


def child_error(error: BaseException) -> SessionError | None:
    """Finds the error of a child session, also inside the exception group of a `TaskGroup`."""
    return next((leaf for leaf in leaves(error) if isinstance(leaf, SessionError) and leaf.is_of_child), None)


def leaves(error: BaseException) -> list[BaseException]:
    """The exceptions in a group and its nested groups, or the exception itself."""
    members = getattr(error, "exceptions", ()) if type(error).__name__.endswith("ExceptionGroup") else ()
    return [leaf for member in members for leaf in leaves(member)] or [error]


def summary(error: BaseException) -> str:
    """Returns the type and message of an exception as one line of bounded length."""
    try:
        text = " ".join(str(error).split())
    except Exception:
        text = ""
    if isinstance(error, StepError) and text.partition(":")[0] == type(error).__name__:
        text = text.partition(": ")[2]
    # The message of a group gives only the number of its exceptions.
    if (members := leaves(error))[0] is not error:
        text += ": " + "; ".join(dict.fromkeys(map(summary, members)))
    line = f"{type(error).__name__}: {text[:1000]}" if text else type(error).__name__
    return printable(line)


def printable(text: str) -> str:
    """Escapes lone surrogates, which are not valid UTF-8."""
    return text.encode(errors="backslashreplace").decode()
