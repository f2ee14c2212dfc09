"""The base class of `Context`, with the state and the checks that all its calls share."""

from __future__ import annotations

import asyncio
import math
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING

from ..durations import Duration, seconds
from ..errors import Aborted, UsageError
from ..worker.steps import current_attempt, generators, signatures
from ..worker.transport import real_time
from ..worker.transport.introspection import Answer

if TYPE_CHECKING:
    from ..worker.replay.run import RoleRun
    from ..worker.steps.step import StepTable

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
_MAX_SLEEP_MS = 1 << 50


class Base:
    """The role's run and steps, and the checks with which each call begins."""

    __slots__ = ("_run", "_steps", "role")

    _run: RoleRun
    _steps: StepTable
    role: str

    def _enter(self, call: str, while_cancelled: bool = True) -> RoleRun:
        run = self._run
        if current_attempt.get() is not None:
            raise UsageError(
                f"`ctx.{call}` cannot be used inside a step, because a replay skips the step; call it in the role"
            )
        if run.link.is_closed or (run.link.is_stopped and not while_cancelled):
            if run.link.is_aborted:
                raise Aborted
            raise asyncio.CancelledError(f"`ctx.{call}` is not possible because the role is stopping")
        if self._steps.half_read:
            generators.check(run, self._steps.half_read)
        return run

    def _start_timer(self, call: str, duration: Duration | datetime) -> tuple[Answer, str]:
        """Returns the timer and its key."""
        run, date_ms = self._run, None
        if isinstance(duration, datetime):
            if duration.utcoffset() is None:
                raise UsageError(f"`ctx.{call}` needs a time zone for {duration}: set `tzinfo`, or add to `ctx.now()`")
            date_ms = max(0, (duration - EPOCH) // timedelta(milliseconds=1))
            duration = duration - EPOCH - timedelta(milliseconds=run.now_ms)
        ms = min(max(0, math.ceil(round(seconds(duration) * 1000, 6))), _MAX_SLEEP_MS)
        timer, key = Answer(loop=run.loop), run.progress.key("sleep")
        fields = f',"key":"{key}","ms":{ms}' + ("" if date_ms is None else f',"at":{date_ms}')
        # The protocol decides whether a role returns to a `receive`.
        if call == "sleep" and (signed := signatures.of_wait(run, {}, ms, date_ms)):
            fields += f',"signature":{signatures.dump(signed["signature"])}'
        if call == "sleep" and run.tasks.has_set_timer and run.records_timers:
            run.firings.note_wait(key)
        timer.sleeps_until = real_time.monotonic() + ms / 1000
        run.timers[run.request("sleep", fields)] = timer
        return timer, key
