"""Tracks the step attempts that an attached worker has begun, over all its connections, until the cluster has recorded them."""

from __future__ import annotations

import secrets
import weakref

from ..worker.instance import Instance
from ..worker.transport import Header
from ..worker.transport.grant import Grant
from ..worker.transport.lease import Lease, now

_MAX_STALE_BYTES = 64 << 20
_MAX_STALE_ENTRIES = 100_000
_SWEEP_INTERVAL = 5.0

Entry = tuple[Grant, weakref.ref[Instance]]
"""An attempt, and the instance that began it."""


class AttemptTable:
    """Only the roles' loop changes its entries."""

    def __init__(self) -> None:
        self.process = secrets.token_hex(16)
        """Identifies the worker to all agents."""
        self.entries: dict[str, Entry] = {}
        self.is_complete = True
        """A grant without an entry has either been recorded or never run."""
        self.is_draining = False
        self._sweep_at = 0.0
        self.disconnected: dict[tuple[str, str], list[Grant]] = {}
        """The attempts that have lost their connection, by session and role."""

    def add(self, id: str, grant: Grant, instance: Instance) -> None:
        """Must precede the attempt's code."""
        self.entries[id] = grant, weakref.ref(instance)
        if now() > self._sweep_at:
            self._sweep_at = now() + _SWEEP_INTERVAL
            self._sweep()

    def note_disconnection(self) -> None:
        """Must follow the end of a lease."""
        disconnected: dict[tuple[str, str], list[Grant]] = {}
        for grant, _ in self.entries.copy().values():
            if grant.lease.has_ended and _is_wanted(grant):
                disconnected.setdefault(grant.role, []).append(grant)
        self.disconnected = disconnected

    def note_start(self, start: Header) -> None:
        """An agent reclaims what it knows of a role before it starts the role again, so it has no use for the other attempts."""
        for grant in self.disconnected.pop((start["session"], start["role"]), ()):
            grant.is_answered |= grant.lease.has_ended

    def awaits_agent(self) -> bool:
        """Whether leaving now would lose an attempt whose connection has ended."""
        return any(grant.lease.has_ended and _is_wanted(grant) for grant, _ in self.entries.copy().values())

    def give_up(self, lease: Lease | None = None) -> None:
        """Cancels the attempts that a connection owns, or all."""
        for grant, _ in self.entries.copy().values():
            if lease in (None, grant.lease):
                grant.is_answered = True
                grant.end()

    def abort_roles(self) -> None:
        """Ends the roles that still wait for their attempts, because the worker stops."""
        for grant, reference in self.entries.values():
            if grant.is_open and (instance := reference()) is not None:
                instance.receive("abort", {"abandoned": True, "stopping": True}, b"")

    def _sweep(self) -> None:
        """No agent ever asks for some entries, such as those of a terminated session."""
        stale = [(id, grant) for id, (grant, _) in self.entries.items() if grant.is_released and not _is_wanted(grant)]
        for id, _ in stale[:-_MAX_STALE_ENTRIES]:
            del self.entries[id]
            self.is_complete = False
        kept_bytes = 0
        for _, grant in reversed(stale):
            kept_bytes += grant.kept_bytes
            if kept_bytes > _MAX_STALE_BYTES:
                grant.drop_outcome()


def _is_wanted(grant: Grant) -> bool:
    return not grant.is_answered and now() < grant.deadline
