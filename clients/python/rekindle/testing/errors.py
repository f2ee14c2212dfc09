"""The faults that a test run finds."""

from __future__ import annotations

from collections.abc import Iterable

from ..errors import RekindleError


class ProtocolViolation(RekindleError, AssertionError):
    """A role sent a message that its protocol does not allow, or returned too early."""

    code = "PROTOCOL"


class Nondeterminism(RekindleError, AssertionError):
    """A replay differed from the first run, or a crash changed the result or the outputs."""

    code = "NONDETERMINISM"


class Deadlock(RekindleError, AssertionError):
    """All roles wait, and no message, signal or timer can arrive."""

    code = "DEADLOCK"


def unknown_role(name: str, roles: Iterable[str]) -> str:
    """The message for a role that the protocol does not have."""
    return f"the protocol has no role `{name}`; its roles are {', '.join(roles)}"
