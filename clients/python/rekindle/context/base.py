"""What all calls of a role share."""

from __future__ import annotations

import asyncio
import math
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING

from ..durations import Duration, seconds
from ..errors import Aborted, UsageError
from ..worker.introspection import Answer
from ..worker.scope import current_step

if TYPE_CHECKING:
    from ..worker.instance import Instance

EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
_MAX_SLEEP_MS = 1 << 50


class Base:
    """The role's instance, and the checks with which each call begins."""

    __slots__ = ("_instance", "role")

    _instance: Instance
    role: str

    def _enter(self, call: str, while_cancelled: bool = True) -> Instance:
        instance = self._instance
        if current_step.get() is not None:
            raise UsageError(
                f"`ctx.{call}` cannot be used inside a step, because a replay skips the step; call it in the role"
            )
        if instance.closed or (instance.cancelled and not while_cancelled):
            if instance.aborted:
                raise Aborted
            raise asyncio.CancelledError(f"`ctx.{call}` is not possible because the role is stopping")
        return instance

    def _start_timer(self, call: str, duration: Duration | datetime) -> Answer:
        if isinstance(duration, datetime):
            if duration.utcoffset() is None:
                raise UsageError(f"`ctx.{call}` needs a time zone for {duration}: set `tzinfo`, or add to `ctx.now()`")
            duration = duration - EPOCH - timedelta(milliseconds=self._instance.now_ms)
        instance = self._instance
        ms = min(max(0, math.ceil(round(seconds(duration) * 1000, 6))), _MAX_SLEEP_MS)
        timer = Answer(loop=instance.loop)
        instance.timers[instance.request("sleep", f',"key":"{instance.progress.key("sleep")}","ms":{ms}')] = timer
        return timer
