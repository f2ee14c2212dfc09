"""Reports the instances that can do nothing until the agent answers, so that it can evict them."""

from __future__ import annotations

import asyncio
import contextvars
from typing import TYPE_CHECKING

from . import introspection

if TYPE_CHECKING:
    from .instance import Instance

_SWEEP_INTERVAL = 0.1
_SWEEPS_AFTER_ACTIVITY = 100


class IdleSweeper:
    """Examines recently active instances. No timer runs while there are none."""

    def __init__(self, loop: asyncio.AbstractEventLoop, context: contextvars.Context) -> None:
        self._loop = loop
        self._context = context
        self._remaining_sweeps: dict[Instance, int] = {}
        self._scheduled = False

    def watch(self, instance: Instance) -> None:
        """Notes activity of an instance."""
        self._remaining_sweeps[instance] = _SWEEPS_AFTER_ACTIVITY
        if not self._scheduled:
            self._schedule()

    def forget(self, instance: Instance) -> None:
        """Stops examining an instance."""
        self._remaining_sweeps.pop(instance, None)

    def _schedule(self) -> None:
        self._scheduled = True
        self._loop.call_later(_SWEEP_INTERVAL, self._sweep, context=self._context)

    def _sweep(self) -> None:
        self._scheduled = False
        busy = introspection.runnable_instances(self._loop) | introspection.instances_with_timers(self._loop)
        watched, self._remaining_sweeps = self._remaining_sweeps, {}
        for instance, remaining in watched.items():
            # A later frame in either direction brings such an instance back.
            if not instance.has_requests() or instance.running_steps:
                continue
            if any(straggler.step.undo is not None for straggler in instance.stragglers):
                continue
            if instance not in busy and instance.is_blocked():
                instance.write(f'{{"type":"idle","seen":{instance.seen}}}')
            elif remaining > 1:
                self._remaining_sweeps[instance] = remaining - 1
        if self._remaining_sweeps:
            self._schedule()
