"""Gets a role past an idempotent attempt that hangs, while the role keeps retrying its call.

A hung attempt looks like a slow one, so it is never cut short. Its code runs again beside it, as a *spare*, and the first success counts.
The agent sees one attempt.
"""

from __future__ import annotations

import asyncio
import contextvars
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from ...errors import summary
from .attempt import Attempt, Attempts
from .call import Call


def may_run(call: Call) -> bool:
    """Whether the step may run twice at once, and has no time limit of its own that would end a hung attempt."""
    has_limit = bool(call.limit_field) or call.timeout is not None or call.heartbeat_timeout is not None
    return bool(call.idempotent) and call.compensation is None and not has_limit


class _Spare(Attempt):
    """Reports its end to `on_end` instead of the agent."""

    def __init__(self, attempts: Attempts, first: Attempt, on_end: Callable[[_Spare, Any, BaseException | None], None]) -> None:
        super().__init__(attempts, first.call, first.number, first.request)
        self.true_number, self.session_deadline, self._context = first.true_number, first.session_deadline, first._context
        self.is_complete = True
        """Its code was never told to end early."""
        self._first, self._on_end = first, on_end

    def run(self) -> None:
        self._phase = "running"
        self._invoke(self.call.function)

    def cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()
        self._close("closed")

    def is_cancelled(self) -> bool:
        grant = self._first.grant
        self.is_complete &= not super().is_cancelled() and (grant is None or grant.is_valid())
        return not self.is_complete

    def _end(self, value: Any, error: BaseException | None) -> None:
        self._attempts.note_end(self)
        self._close("closed")
        self._on_end(self, value, error)


class Spares:
    """Those of one attempt. The first follows after the grace period, and each further one replaces the last after twice as long."""

    def __init__(self, attempts: Attempts, first: Attempt, began: float) -> None:
        self._attempts, self.first, self._call, self._began = attempts, first, first.call, began
        self._delay = max(attempts.grace_ms, 1) / 1000
        self._timer: asyncio.TimerHandle | None = None
        self._is_due = False
        self._latest: _Spare | None = None
        self._running: set[_Spare] = set()
        self._has_won = self._has_failed = False
        self._after_spares: Callable[[], None] | None = None
        first.on_close, first.on_error = self._close, self._postpone_error

    def note_retry(self) -> None:
        """Notes that a new caller waits for the attempt."""
        if self._has_failed:
            return
        if self._is_due:
            self._start()
        elif self._timer is None:
            self._set_timer(self._delay, self._start)

    def _set_timer(self, delay: float, expire: Callable[[], None]) -> None:
        self._cancel_timer()
        self._timer = self._call.run.loop.call_later(delay, expire, context=contextvars.Context())

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _start(self) -> None:
        call, link = self._call, self._call.run.link
        self._timer, self._is_due = None, call.is_abandoned
        if call.is_abandoned or call.grace is not None or link.is_stopped or not self.first.may_adopt():
            return
        if self._latest is not None:
            self._latest.cancel()
        link.log("info", f"step `{call.name}` has not answered although the role retries it, so it runs again beside that attempt")
        self._delay *= 2
        self._latest = _Spare(self._attempts, self.first, self._note_end)
        self._running.add(self._latest)
        self._latest.run()

    def _note_end(self, spare: _Spare, value: Any, error: BaseException | None) -> None:
        name, link = self._call.name, self._call.run.link
        self._running.remove(spare)
        if error is None and spare.is_complete and self.first.may_adopt():
            self._has_won = True
            self.first.adopt(value)
        elif error is None and spare.is_complete and self._has_failed and not self._has_won:
            link.warn(f"step `{name}` still succeeded after it was reported as failed: its effect has happened")
        elif error is not None and spare is self._latest and not self._has_failed:
            # A provider may refuse a call only because the first one is in progress.
            link.warn(f"step `{name}` still waits for its attempt; a second run raised {summary(error)}")
        if not self._running:
            self._stop_waiting()

    def _postpone_error(self, judge: Callable[[], None]) -> None:
        """The role must not act on a failure while a spare may yet take effect."""
        self._has_failed = True
        if self._running and self._latest is not None and self.first.may_adopt():
            # An abort cancels the attempt's task.
            self.first.task = self._latest.task
            self._wait_for_spares(judge)
        else:
            judge()

    def _close(self) -> None:
        self._cancel_timer()
        latest, self._latest = self._latest, None
        if latest is not None:
            latest.cancel()
        if self._has_failed:
            self._call.run.loop.call_soon(self._stop_waiting, context=contextvars.Context())
        elif self._running and not self._has_won:
            # The step was only slow. A thread cannot be stopped, and must not overwrite what the role's next steps do.
            ended = self._call.run.loop.create_future()
            self._attempts.overtaken.append(ended)
            ended.add_done_callback(self._attempts.overtaken.remove)
            self._wait_for_spares(partial(ended.set_result, None))

    def _wait_for_spares(self, proceed: Callable[[], None]) -> None:
        """They get as long as the attempt took, and the grace period."""
        self._after_spares = proceed
        self._set_timer(time.monotonic() - self._began + self._attempts.grace_ms / 1000, self._stop_waiting)

    def _stop_waiting(self) -> None:
        proceed, self._after_spares = self._after_spares, None
        if proceed is not None:
            self._cancel_timer()
            proceed()
