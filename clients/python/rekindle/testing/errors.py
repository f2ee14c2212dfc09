"""The faults that a test run finds, and how the cluster's reasons map to them."""

from __future__ import annotations

import re

from ..app import App
from ..errors import RekindleError, SessionCancelled, SessionError, SessionFailed, SessionPaused, SessionTimedOut
from ..worker.transport import Header
from .plan import family_of

_ADVICE = "move clocks, randomness and I/O into `ctx.step`, and keep everything that a loop needs in its checkpoint"


class ProtocolViolation(RekindleError, AssertionError):
    """A role sent a message that its protocol does not allow, or returned too early."""

    code = "PROTOCOL"


class Nondeterminism(RekindleError, AssertionError):
    """A replay differed from the first run, or a crash changed the result or the outputs."""

    code = "NONDETERMINISM"


class Deadlock(RekindleError, AssertionError):
    """All roles wait, and no message, signal or timer can arrive."""

    code = "DEADLOCK"


def check_peer(role: str, header: Header, app: App) -> None:
    """Raises `ProtocolViolation` if a frame names a role that the protocol does not have."""
    peer = header.get("to") or header.get("from")
    if isinstance(peer, str) and family_of(peer) not in app.roles and family_of(peer) not in app.externals:
        roles = ", ".join([*app.roles, *app.externals])
        raise ProtocolViolation(
            f"role `{role}` called `ctx.{header['type']}`, but the protocol has no role `{peer}`; its roles are {roles}"
        )


def violation(reason: str) -> RekindleError | None:
    """The fault for which the monitor stopped a role, if that is the reason of a restart or pause."""
    stopped = re.fullmatch(r"(role `[^`]+`) was stopped: (.*?)(?: \(failure \d+ at the same place\).*)?", reason, re.S)
    if stopped is None:
        return None
    role, cause = stopped.groups()
    if diverged := re.match(r"its replay differs at event \d+: it has to (.*), but it (.*?);", cause):
        before, now = diverged[1], diverged[2].replace("runs step", "waits for step", 1)
        return Nondeterminism(f"on replay, {role} {now}, but in the first run it had to {before}; {_ADVICE}")
    if cause.startswith("its replay differs"):
        return Nondeterminism(f"{role}: {cause}")
    return ProtocolViolation(f"{role} {cause[3:]}" if cause.startswith("it ") else f"{role}: {cause}")


def pause(reason: str, child: str | None) -> RekindleError:
    """The error for the paused session, or for one of its child sessions."""
    if reason.startswith("deadlock: "):
        place = "" if child is None else f" in the child session `{child}`"
        return Deadlock(f"no role can continue{place}: {reason.removeprefix('deadlock: ')}")
    if raised := re.fullmatch(r"(role `[^`]+`) raised (.*) \(failure (\d+) at the same place\)(.*)", reason, re.S):
        reason = f"{raised[1]} failed {raised[3]} times: {raised[2]}{raised[4]}"
    session = "the session" if child is None else f"the child session `{child}`"
    return SessionPaused(f"{session} is paused: {reason}", reason)


def ending(status: str, reason: str, waits: str) -> SessionError | None:
    """The error of a finished session. `waits` describes its roles at the time of a timeout."""
    if status == "Completed":
        return None
    if status == "TimedOut":
        reason = "the app's timeout has passed"
        return SessionTimedOut(f"the session timed out: {reason}{waits}", reason)
    if status == "Cancelled":
        return SessionCancelled(f"the session was cancelled: {reason}", reason)
    reason = re.sub(r"^role `[^`]+` failed: ", "", reason)
    return SessionFailed(f"the session failed: {reason}", reason)
