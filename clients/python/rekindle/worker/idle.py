"""Reports the instances that can do nothing until the agent answers, so that it can evict them."""

from __future__ import annotations

import asyncio
from contextvars import Context

from .instance import Instance
from .replay.scope import current_run
from .transport import introspection

_SWEEP_INTERVAL = 0.1
_SWEEPS_AFTER_ACTIVITY = 100


class IdleSweeper:
    """Examines recently active instances. No timer runs while there are none."""

    def __init__(self, instances: dict[int, Instance], loop: asyncio.AbstractEventLoop, context: Context) -> None:
        self._instances = instances
        self._loop = loop
        self._context = context
        self._remaining_sweeps: dict[int, int] = {}
        self._scheduled = False

    def watch(self, id: int) -> None:
        """Notes activity of an instance."""
        self._remaining_sweeps[id] = _SWEEPS_AFTER_ACTIVITY
        if not self._scheduled:
            self._schedule()

    def _schedule(self) -> None:
        self._scheduled = True
        self._loop.call_later(_SWEEP_INTERVAL, self._sweep, context=self._context)

    def _sweep(self) -> None:
        self._scheduled = False
        busy = introspection.runnable(self._loop, current_run) | introspection.with_timers(self._loop, current_run)
        watched, self._remaining_sweeps = self._remaining_sweeps, {}
        for id, remaining in watched.items():
            if (instance := self._instances.get(id)) is None:
                continue
            instance.link.is_active = False
            # A later frame in either direction brings such an instance back.
            if not instance.run.has_requests() or instance.steps.attempts.open:
                continue
            if any(straggler.call.compensation is not None for straggler in instance.steps.attempts.stragglers):
                continue
            if instance.run not in busy and instance.is_blocked():
                instance.link.write(f'{{"type":"idle","seen":{instance.seen}}}')
            elif remaining > 1:
                self._remaining_sweeps[id] = remaining - 1
        if self._remaining_sweeps:
            self._schedule()
