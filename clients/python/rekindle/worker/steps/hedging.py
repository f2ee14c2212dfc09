"""Handles a role that retries a step which may hang: the retry waits for the first attempt, replaces it or, with `hedge`, runs
beside it.

A hung attempt looks like a slow one, so a retry that keeps waiting never cuts it short. If that retry gives up too, and another follows, the
attempt of an idempotent step is interrupted after the grace period. The next has the same key and twice as long, so a slow step ends at last.

With `hedge=True`, a hedged attempt runs the same code concurrently, and the first success counts. The agent sees one attempt.
Any other step gets a warning.
"""

from __future__ import annotations

import asyncio
import contextvars
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from ...errors import UsageError, summary
from .attempt import Attempt, Attempts
from .call import Call

_MAX_DOUBLINGS = 32


def check(call: Call) -> None:
    """Raises `UsageError` if the step cannot be hedged."""
    if (reason := _obstacle(call)) is not None:
        raise UsageError(f"step `{call.name}` cannot have `hedge=True`: {reason}")


def watch(attempts: Attempts, first: Attempt, began: float) -> RetryWatch | None:
    """Follows an attempt that a retry has joined. Returns None if a timeout limits it."""
    if first.call.hedge:
        return _Hedges(attempts, first, began)
    if _has_timeout(first.call):
        return None
    return (_Replacement if first.call.idempotent else RetryWatch)(attempts, first)


def obstacle_to_hedging(*, is_idempotent: bool, is_readonly: bool, has_compensation: bool, has_limit: bool, has_timeout: bool) -> str | None:
    """Why a step with these options cannot be hedged."""
    if is_readonly:
        return "a retry of a read-only step already starts a new attempt"
    if not is_idempotent:
        return "only a step with `idempotent=True` may run twice at once"
    if has_compensation:
        return "the slower attempt could take effect after the compensation; use `timeout=` instead"
    if has_limit:
        return "a second attempt would exceed its `limit`; use `timeout=` instead"
    return "its timeout already ends an attempt that hangs" if has_timeout else None


def _obstacle(call: Call) -> str | None:
    return obstacle_to_hedging(
        is_idempotent=call.idempotent,
        is_readonly=call.readonly,
        has_compensation=call.compensation is not None,
        has_limit=bool(call.limit_field),
        has_timeout=_has_timeout(call),
    )


def _has_timeout(call: Call) -> bool:
    return call.timeout is not None or call.heartbeat_timeout is not None


class _Hedge(Attempt):
    """Reports its end to `on_end` instead of the agent."""

    def __init__(self, attempts: Attempts, first: Attempt, on_end: Callable[[_Hedge, Any, BaseException | None], None]) -> None:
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


class RetryWatch:
    """Warns when a retry has waited for one attempt beyond the grace period."""

    def __init__(self, attempts: Attempts, first: Attempt) -> None:
        self._attempts, self.first, self._call = attempts, first, first.call
        self._delay = max(attempts.grace_ms, 1) / 1000
        self._timer: asyncio.TimerHandle | None = None
        self._is_due = self._has_failed = False
        first.on_close = self._close

    def note_retry(self) -> None:
        """Notes that a new caller waits for the attempt."""
        if self._has_failed:
            return
        if self._is_due:
            self._expire()
        elif self._timer is None:
            self._set_timer(self._delay, self._expire)

    def _set_timer(self, delay: float, expire: Callable[[], None]) -> None:
        self._cancel_timer()
        self._timer = self._call.run.loop.call_later(delay, expire, context=contextvars.Context())

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _expire(self) -> None:
        call = self._call
        self._timer, self._is_due = None, call.is_abandoned
        if not (call.is_abandoned or call.grace is not None or call.run.link.is_stopped) and self.first.may_adopt():
            self._handle_overdue_retry()

    def _handle_overdue_retry(self) -> None:
        call = self._call
        hedging = "" if _obstacle(call) else ", or `hedge=True` if its code can run twice at once"
        call.run.link.warn_once(
            f"step `{call.name}` has kept a retry waiting for longer than `cancel_grace`, because its earlier attempt still runs; "
            f"if that can hang, give the step a `timeout=`{hedging}"
        )

    def _close(self) -> None:
        self._cancel_timer()


class _Replacement(RetryWatch):
    """Interrupts the attempt once a second retry waits for it. Its step then asks for the next."""

    def __init__(self, attempts: Attempts, first: Attempt) -> None:
        super().__init__(attempts, first)
        self._delay *= 2 ** min(first.call.replacements, _MAX_DOUBLINGS)
        self._retries = 0

    def note_retry(self) -> None:
        """See `RetryWatch`."""
        self._retries += 1
        if self._is_due:
            # The attempt must end outside the role's code, which is the caller.
            self._set_timer(0, self._expire)
        else:
            super().note_retry()

    def _handle_overdue_retry(self) -> None:
        if self._retries == 1:
            self._is_due = True
            super()._handle_overdue_retry()
            return
        self._call.replacements += 1
        self._call.run.link.log("info", f"step `{self._call.name}` has not answered although the role retries it, so another attempt replaces it")
        self.first.interrupt()


class _Hedges(RetryWatch):
    """Starts a hedged attempt instead of the warning. Each further one replaces the last after twice as long."""

    def __init__(self, attempts: Attempts, first: Attempt, began: float) -> None:
        super().__init__(attempts, first)
        self._began = began
        self._latest: _Hedge | None = None
        self._running: set[_Hedge] = set()
        self._has_won = False
        self._after_hedges: Callable[[], None] | None = None
        first.on_error = self._postpone_error

    def _handle_overdue_retry(self) -> None:
        if self._latest is not None:
            self._latest.cancel()
        self._call.run.link.log("info", f"step `{self._call.name}` has not answered although the role retries it, so a hedged attempt starts")
        self._delay *= 2
        self._latest = _Hedge(self._attempts, self.first, self._note_end)
        self._running.add(self._latest)
        self._latest.run()

    def _note_end(self, hedge: _Hedge, value: Any, error: BaseException | None) -> None:
        name, link = self._call.name, self._call.run.link
        self._running.remove(hedge)
        if error is None and hedge.is_complete and self.first.may_adopt():
            self._has_won = True
            self.first.adopt(value)
        elif error is None and hedge.is_complete and self._has_failed and not self._has_won:
            link.warn(f"step `{name}` still succeeded after it was reported as failed: its effect has happened")
        elif error is not None and hedge is self._latest and not self._has_failed:
            # A provider may refuse a call only because the first one is in progress.
            link.warn(f"step `{name}` still waits for its attempt; a hedged attempt raised {summary(error)}")
        if not self._running:
            self._stop_waiting()

    def _postpone_error(self, judge: Callable[[], None]) -> None:
        """The role must not act on a failure while a hedged attempt may yet take effect."""
        self._has_failed = True
        if self._running and self._latest is not None and self.first.may_adopt():
            # An abort cancels the attempt's task.
            self.first.task = self._latest.task
            self._wait_for_hedges(judge)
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
            self._wait_for_hedges(partial(ended.set_result, None))

    def _wait_for_hedges(self, proceed: Callable[[], None]) -> None:
        """They get as long as the attempt took, and the grace period."""
        self._after_hedges = proceed
        self._set_timer(time.monotonic() - self._began + self._attempts.grace_ms / 1000, self._stop_waiting)

    def _stop_waiting(self) -> None:
        proceed, self._after_hedges = self._after_hedges, None
        if proceed is not None:
            self._cancel_timer()
            proceed()
