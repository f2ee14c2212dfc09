"""Implements `Client.erase`, which asks the cluster to erase the data of sessions. The leader selects them, and writes the receipt."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from ..durations import Duration, milliseconds
from ..errors import InvalidRequest
from . import apps_pb2 as pb
from . import messages
from .routing import Attempts, Router


@dataclass(frozen=True)
class Erasure:
    """The receipt of `Client.erase`."""

    sessions: list[str]
    """The ids of the erased sessions. A repeated erasure by label lists none, because they have lost their labels."""
    schedules: list[str]
    """The deleted schedules, as `APP/NAME`."""
    dry_run: bool
    confirmed: bool
    """Whether every node and blob store has removed the values. If not, repeat the call."""
    confirmed_at: datetime | None
    unconfirmed: list[str]
    copies: dict[str, str]
    """The related sessions that stay, each with a description of the values that it has."""
    left: list[str]
    """Those of them that may be descendants from before feature level 11. Check each, and erase it by its id."""
    out_of_reach: list[str]
    """Where else the values may be, such as backups."""
    warnings: list[str]


class Erasing:
    """The part of the clients that erases."""

    _router: Router
    _call: Callable[[Attempts, str, Any], Awaitable[Any]]

    async def erase(
        self,
        *,
        labels: Mapping[str, object] | None = None,
        ids: Iterable[object] | None = None,
        terminate: bool = False,
        dry_run: bool = False,
        wait: Duration = 120,
    ) -> Erasure:
        """Removes the values of sessions, with their children, forks and earlier runs, from every node and blob store.

        It needs the permission `admin`. The ids stay in use, and reading such a session raises `SessionErased`.

        Args:
            labels: Selects the sessions that have all of these.
            ids: Selects these sessions instead.
            terminate: Terminates the unfinished ones, without their compensations.
            dry_run: Only returns the receipt.
            wait: How long to wait for the confirmations. Afterwards the receipt is not `confirmed`.

        Raises:
            InvalidRequest: There is no label and no id, or a label's value is None.
            SessionLives: A session is unfinished, and `terminate` is not set. Nothing has changed.
            UnknownSession: One of `ids` is unknown. Nothing has changed.
        """
        request = messages.erasure(labels, ids)
        if not isinstance(terminate, bool) or not isinstance(dry_run, bool):
            raise InvalidRequest("`terminate` and `dry_run` must be True or False")
        request.terminate = terminate
        request.wait_ms = max(1, milliseconds(wait, "wait"))
        request.dry_run = True
        reply = await self._call(Attempts(self._router, waits=True), "Erase", request)
        if not dry_run:
            # With the plan, a retry finds the sessions that have already lost their labels.
            request.continued.CopyFrom(reply)
            request.dry_run = False
            reply = await self._call(Attempts(self._router, waits=True), "Erase", request)
        return _receipt(reply)


def _receipt(reply: pb.AppErasure) -> Erasure:
    return Erasure(
        sessions=[session.id for session in reply.sessions],
        schedules=list(reply.schedules),
        dry_run=reply.dry_run,
        confirmed=reply.confirmed,
        confirmed_at=messages.moment(reply.confirmed_ms) if reply.confirmed else None,
        unconfirmed=list(reply.unconfirmed),
        copies=dict(reply.copies),
        left=list(reply.left),
        out_of_reach=list(reply.out_of_reach),
        warnings=list(reply.warnings),
    )
