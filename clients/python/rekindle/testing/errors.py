"""The faults that a test finds."""

from __future__ import annotations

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
    if roles := fault.get("roles"):
        problem, _, hints = fault["message"].partition("\n")
        return AppError(f"{problem}; its protocol has {sorted(roles)}\n{hints}")
    kinds = (AppError, Deadlock, Nondeterminism, ProtocolViolation, UnmockedStep, UsageError)
    return next((kind for kind in kinds if kind.code == fault["code"]), RekindleError)(fault["message"])
