"""The faults that a test finds."""

from __future__ import annotations

from ..app import App
from ..errors import AppError, RekindleError, SessionCancelled, SessionFailed, SessionPaused, SessionTimedOut, UsageError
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


def missing_roles(app: App, fault: Header) -> AppError:
    """The error for an app that lacks some roles of its protocol. Tests may match its text, so the remedies are in a note."""
    declared = sorted({*app.roles, *app.externals})
    error = AppError(f"app `{app.name}` declares the roles {declared}, but its protocol has {sorted(fault['roles'])}")
    # Python 3.10 has no `add_note`, but pytest prints this attribute there too.
    error.__notes__ = [fault["message"]]
    return error
