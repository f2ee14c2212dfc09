"""Defines the exceptions for the faults that a test finds in an app: protocol violations, nondeterminism and deadlocks."""

from __future__ import annotations

from .. import interface
from ..app import App
from ..errors import AppError, RekindleError, SessionCancelled, SessionFailed, SessionPaused, SessionTimedOut, UsageError
from ..machines import project
from ..message import family_of
from ..worker.transport import Header
from .mocks import UnmockedStep


class ProtocolViolation(RekindleError, AssertionError):
    """A role sent a message that its protocol does not allow, or returned too early."""

    code = "PROTOCOL"


class Nondeterminism(RekindleError, AssertionError):
    """A replay differed from the first run, or a crash changed the result or the outputs."""

    code = "NONDETERMINISM"


class Deadlock(RekindleError, AssertionError):
    """All roles wait, and no message, signal or timer can arrive."""

    code = "DEADLOCK"


def from_fault(fault: Header) -> RekindleError:
    """The exception for the `error` of the binary's report."""
    for ending in (SessionCancelled, SessionFailed, SessionPaused, SessionTimedOut):
        if ending.code == fault["code"]:
            return ending(fault["message"], fault["summary"])
    kinds = (AppError, Deadlock, Nondeterminism, ProtocolViolation, UnmockedStep, UsageError)
    return next((kind for kind in kinds if kind.code == fault["code"]), RekindleError)(fault["message"])


def of_protocol_file(app: App, fault: Header) -> AppError | None:
    """The error for a refused app whose protocol file is invalid or has other roles. Tests may match its text, so hints are in a note."""
    declared = sorted({*app.roles, *interface.external_roles(app)})
    try:
        required = sorted(fault.get("roles") or set(map(family_of, project(app.protocol, app.settings.get("global_protocol")))))
    except AppError as invalid:
        error, lines = invalid, [line for line in fault["message"].splitlines() if line.startswith("hint:") and line not in str(invalid)]
    else:
        if declared == required or (fault.get("roles") and not set(declared) < set(required)):
            return None
        error, lines = AppError(f"app `{app.name}` declares the roles {declared}, but its protocol has {required}"), [fault["message"]]
    # Python 3.10 has no `add_note`, but pytest prints this attribute there too.
    error.__notes__ = lines
    return error
