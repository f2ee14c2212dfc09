"""Tells the agent which role instances can do nothing until it answers, so that it can detect a stuck replay and evict waiting sessions."""

from __future__ import annotations

import asyncio
from collections.abc import Container
from contextvars import Context
from typing import NamedTuple

from .instance import Instance
from .replay.scope import current_run
from .transport import introspection

_SWEEP_INTERVAL = 0.1
_SWEEPS_AFTER_ACTIVITY = 100
# A replay with a changed request stands still until the report. Its sweeps take at most this share of the time.
_REPLAY_INTERVAL = 0.001
_MAX_REPLAY_SHARE = 0.05


class IdleSweeper:
    """Examines recently active instances. No timer runs while there are none."""

    def __init__(self, instances: dict[int, Instance], loop: asyncio.AbstractEventLoop, context: Context) -> None:
        self._instances = instances
        self._loop = loop
        self._context = context
        self._remaining_sweeps: dict[int, int] = {}
        self._scheduled = False
        self._replaying: set[int] = set()
        self._replay_interval = _REPLAY_INTERVAL

    def watch(self, id: int) -> None:
        """Notes activity of an instance."""
        self._remaining_sweeps[id] = _SWEEPS_AFTER_ACTIVITY
        if not self._scheduled:
            self._schedule()
        if (instance := self._instances.get(id)) is not None and instance.run.recorded.is_replaying:
            if not self._replaying:
                self._loop.call_later(self._replay_interval, self._sweep_replays, context=self._context)
            self._replaying.add(id)

    def _schedule(self) -> None:
        self._scheduled = True
        self._loop.call_later(_SWEEP_INTERVAL, self._sweep, context=self._context)

    def _sweep(self) -> None:
        self._scheduled = False
        busy = self._busy()
        watched, self._remaining_sweeps = self._remaining_sweeps, {}
        for id, remaining in watched.items():
            if (instance := self._instances.get(id)) is not None and not _report(instance, busy) and remaining > 1:
                self._remaining_sweeps[id] = remaining - 1
        if self._remaining_sweeps:
            self._schedule()

    def _sweep_replays(self) -> None:
        began, busy = self._loop.time(), self._busy()
        watched, self._replaying = self._replaying, set()
        for instance in filter(None, map(self._instances.get, watched)):
            # The tasks of an agent framework also look blocked while they wait briefly for a thread.
            if not instance.run.tasks.framework_waits and _report(instance, busy):
                self._remaining_sweeps.pop(instance.link.id, None)
        self._replay_interval = min(max(_REPLAY_INTERVAL, (self._loop.time() - began) / _MAX_REPLAY_SHARE), _SWEEP_INTERVAL)

    def _busy(self) -> _Busy:
        return _Busy(introspection.runnable(self._loop, current_run), introspection.with_timers(self._loop, current_run))


class _Busy(NamedTuple):
    runnable: Container[object]
    with_timers: Container[object]


def _report(instance: Instance, busy: _Busy) -> bool:
    """Reports the instance if it is blocked. Returns False if it has to be examined again even without a frame."""
    instance.link.is_active = False
    if not instance.run.has_requests() or instance.steps.attempts.open:
        return True
    if any(straggler.call.compensation is not None for straggler in instance.steps.attempts.stragglers):
        return True
    run, kind = instance.run, "idle"
    if run in busy.with_timers:
        is_replaying = run.records_timers and (run.recorded.is_replaying or run.is_trial) and not run.tasks.framework_waits
        is_past_journal = run.recorded.has_passed_events and not (run.link.unseen_firings or run.start.get("stopping"))
        if not (is_replaying and run.tasks.has_set_timer and run.firings.awaits_only_timeouts(is_past_journal)):
            return False
        kind = "stalled"
    if run in busy.runnable or not instance.is_blocked():
        return False
    instance.link.write(f'{{"type":"{kind}","seen":{instance.seen}}}')
    return True
