"""Implements `ctx.sleep`, `now`, `random` and `uuid`: time and randomness that are the same on replay."""

from __future__ import annotations

import asyncio
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from ..durations import Duration
from ..worker.replay import places
from ..worker.steps import current_attempt
from .base import EPOCH, Base

if TYPE_CHECKING:
    from random import Random
    from uuid import UUID

    from ..worker.replay.run import RoleRun


class Clock(Base):
    """The part of `Context` that waits, reads the time and draws values."""

    __slots__ = ()

    async def sleep(self, duration: Duration | datetime) -> None:
        """Waits for a duration, or until an aware `datetime`. The cluster holds the timer, so it survives crashes."""
        run = self._enter("sleep")
        timer, key = self._start_timer("sleep", duration)
        try:
            await timer
        except asyncio.CancelledError:
            if run.rules.signs_waits and run.signs and not run.link.is_closed:
                # Edited code need not return to it.
                run.memos.put(f"cancelled/{key}", "")
            run.tasks.note_cancelled_call()
            raise

    def now(self) -> datetime:
        """The role's logical time in UTC. It advances with steps, timers and signals, and is the same on replay."""
        now_ms = self._run.now_ms
        if current_attempt.get() is None:
            now_ms = self._run.progress.read_clock(now_ms)
        return EPOCH + timedelta(milliseconds=now_ms)

    @property
    def scheduled_at(self) -> datetime | None:
        """The time in UTC of the tick for which a schedule has started the session, also in a backfill or a fork.

        After `schedule trigger`, it is the time of that call. A child has none, and neither has a session that a client has started.
        """
        time_ms = self._run.start["ledger"].get("scheduled_at")
        return None if time_ms is None else EPOCH + timedelta(milliseconds=time_ms)

    @property
    def random(self) -> Random:
        """A generator that yields the same values on replay. Not for secrets."""
        run = self._enter("random")
        generator = run.progress.random
        _refuse_ambiguity(run)
        return generator

    def uuid(self) -> UUID:
        """Returns a new UUID, which is the same on replay. A rollback renews it, unless an effect that stays may hold it."""
        run = self._enter("uuid")
        drawn = run.progress.uuid(run.delivered, bool(run.lineage.originals))
        _refuse_ambiguity(run)
        return drawn


def _refuse_ambiguity(run: RoleRun) -> None:
    if run.rules.guards_edits and run.progress.has_ambiguous_draw():
        if run.memos.get(consent := f"draws/{run.progress.code}") is None:
            run.memos.dispute(consent)
            run.link.stop_replay(
                f"{places.caller()}: an edit has rewritten one draw before the checkpoint and added another, so it is "
                "unclear which gets the recorded value; restore the old statement, and add the new one beside it"
            )
