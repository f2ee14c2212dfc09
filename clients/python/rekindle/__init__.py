"""Durable workflows, and applications whose roles follow a checked protocol.

Declare workflows or roles on an `App`, call the cluster through their `Context`, and start sessions with a `Client`.
"""

from __future__ import annotations

import os as _os
import sys as _sys
from importlib import import_module as _import_module
from typing import TYPE_CHECKING

if _sys.hexversion < 0x030A0000:
    raise ImportError("the `rekindle` package needs Python 3.10 or later")

from . import typed as typed
from .allowed import AllowedMessage
from .app import API_VARIABLE as _API_VARIABLE
from .app import STORED_BUNDLE_VARIABLE as _STORED_BUNDLE_VARIABLE
from .callbacks import CallbackRequest
from .children import Child
from .codecs.custom import register_codec
from .connections import connection_state
from .context import Context
from .errors import (
    AppError,
    ClientError,
    CsvError,
    Forbidden,
    HistoryFull,
    InputMismatch,
    InvalidRequest,
    LimitExceeded,
    NotExecuted,
    NotPaused,
    OrphanedStepsWarning,
    OutcomeUnknown,
    PayloadError,
    PayloadTooLarge,
    ProtocolError,
    QueueFull,
    RekindleError,
    SessionCancelled,
    SessionEnded,
    SessionErased,
    SessionError,
    SessionExists,
    SessionFailed,
    SessionLives,
    SessionPaused,
    SessionTerminated,
    SessionTimedOut,
    StaleQuestion,
    StepError,
    StepTimeout,
    TerminalError,
    Timeout,
    Unauthenticated,
    Unavailable,
    UnknownApp,
    UnknownSession,
    UnknownWorkflow,
    UsageError,
)
from .hooks import Current, Recovery
from .message import FailedMessage, Failure, Message
from .permits import Permit
from .retry import Retry, RetryAfter
from .serving.app import App
from .signals import Callback, Request
from .steps import step
from .worker.replay.checkpoints.progress import NO_STATE
from .worker.scope import current, labels
from .worker.steps import heartbeat, idempotency_key, last_heartbeat, remaining_time, step_attempt, step_cancelled
from .workflows import Protocol

__version__ = "0.10.0"

# Stubs that users generate from the .proto files form the package `rekindle.v1`, which this package would otherwise
# hide.
__path__ += [_os.path.join(_p, "rekindle") for _p in _sys.path if _os.path.isdir(_os.path.join(_p, "rekindle", "v1"))]

if _STORED_BUNDLE_VARIABLE in _os.environ and _API_VARIABLE not in _os.environ:
    from .worker.released import programs as _programs

    _programs.install()

# Workers must start without importing gRPC.
_LAZY = {
    "AsyncClient": ".client.aio",
    "AsyncHandle": ".client.aio",
    "Client": ".client.sync",
    "DeadLetter": ".mapping",
    "Erasure": ".client.erasures",
    "MapResult": ".mapping",
    "Handle": ".client.sync",
    "Question": ".client.models",
    "ScheduleInfo": ".client.schedules",
    "SessionInfo": ".client.models",
    "Status": ".client.models",
    "StreamEvent": ".client.models",
    "read_csv": ".tables.reading",
}

if TYPE_CHECKING:
    from . import testing as testing
    from .client.aio import AsyncClient, AsyncHandle
    from .client.erasures import Erasure
    from .client.models import Question, SessionInfo, Status, StreamEvent
    from .client.schedules import ScheduleInfo
    from .client.sync import Client, Handle
    from .mapping import DeadLetter, MapResult
    from .tables.reading import read_csv
else:

    def __getattr__(name):
        if name == "testing":
            return _import_module(".testing", __name__)
        if name not in _LAZY:
            raise AttributeError(f"module 'rekindle' has no attribute {name!r}")
        try:
            value = globals()[name] = getattr(_import_module(_LAZY[name], __name__), name)
        except ModuleNotFoundError as error:
            raise ModuleNotFoundError(f"`rekindle.{name}` needs the packages grpcio and protobuf: {error}") from None
        return value


__all__ = [
    "AllowedMessage",
    "App",
    "AppError",
    "AsyncClient",
    "AsyncHandle",
    "Callback",
    "CallbackRequest",
    "Child",
    "Client",
    "ClientError",
    "Context",
    "Current",
    "CsvError",
    "DeadLetter",
    "Erasure",
    "FailedMessage",
    "Failure",
    "Forbidden",
    "Handle",
    "HistoryFull",
    "InputMismatch",
    "InvalidRequest",
    "LimitExceeded",
    "MapResult",
    "Message",
    "NO_STATE",
    "NotExecuted",
    "NotPaused",
    "OrphanedStepsWarning",
    "OutcomeUnknown",
    "PayloadError",
    "PayloadTooLarge",
    "Permit",
    "Protocol",
    "ProtocolError",
    "Question",
    "QueueFull",
    "Recovery",
    "RekindleError",
    "Request",
    "Retry",
    "RetryAfter",
    "ScheduleInfo",
    "SessionCancelled",
    "SessionEnded",
    "SessionErased",
    "SessionError",
    "SessionExists",
    "SessionFailed",
    "SessionInfo",
    "SessionLives",
    "SessionPaused",
    "SessionTerminated",
    "SessionTimedOut",
    "StaleQuestion",
    "Status",
    "StepError",
    "StepTimeout",
    "StreamEvent",
    "TerminalError",
    "Timeout",
    "Unauthenticated",
    "Unavailable",
    "UnknownApp",
    "UnknownSession",
    "UnknownWorkflow",
    "UsageError",
    "connection_state",
    "current",
    "heartbeat",
    "idempotency_key",
    "labels",
    "last_heartbeat",
    "read_csv",
    "register_codec",
    "remaining_time",
    "step",
    "step_attempt",
    "step_cancelled",
]
