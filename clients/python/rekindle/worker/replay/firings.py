"""Fires a role's timers of asyncio at the same place in every run.

The clock only makes a timer due. The worker then sends `elapse`, and the timer fires when the agent's answer has its turn
among the role's other answers. The agent records that place, and a replay gets the same frame without waiting.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from collections.abc import Callable
from contextvars import Context, copy_context
from typing import Any, NamedTuple

from ..transport import Header
from ..transport.link import Link
from .checkpoints.progress import BEFORE_CHECKPOINT, Progress
from .memos import Memos
from .sources.clock import Alarm
from .threads import ThreadCounts

_COMPLETE = "timers/complete"
"""The key of the memo which says that the journal has every timeout that has expired."""
_EXPIRY = "expiry"
"""The key of the memo with the Unix time at which the latest wait inside a timeout ends, and with that wait's key."""
_MAX_BATCH = 800
_MAX_DELAY_MS = 1 << 50
_PRUNING_SLACK = 64
# A replay waits for a thread of the role twice as long as the recorded run did, and this much longer.
_PATIENCE_SECONDS = 5.0
# A journal without readings of the clock has the delay that was really left, which is a little less than by the logical time.
_DELAY_SLACK_SECONDS = 1.0
# In the test kit every frame counts as progress, so a task that polls gets only so many records between two calls.
_KIT_SLEEPS, _KIT_TIMEOUTS = 3, 20

Schedule = Callable[..., asyncio.TimerHandle]


class Name(NamedTuple):
    """Identifies a timer in every run. `ordinal` counts those of its kind since the role's last call."""

    round: int
    calls: int
    is_sleep: int
    ordinal: int
    delay_ms: int
    """Tells timers apart if an edit or a restore has changed their ordinals."""

    def has_delay_of(self, other: Name) -> bool:
        """Allows for the time that passes while a timer is being set."""
        return abs(self.delay_ms - other.delay_ms) <= 10 + other.delay_ms // 100


class _Timer:
    __slots__ = ("arguments", "callback", "context", "due", "handle", "has_fired", "lead", "name")

    handle: asyncio.TimerHandle
    lead: float
    """The time that the replay had skipped when the timer was set. `due` is on the real clock."""

    def __init__(self, name: Name, due: float, call: tuple[Any, ...], context: Context) -> None:
        self.name, self.due, self.callback, self.arguments, self.context = name, due, call[0], call[1:], context
        self.has_fired = False

    @property
    def is_pending(self) -> bool:
        return not (self.has_fired or self.handle.cancelled())

    def run(self) -> None:
        """An earlier timer of its batch may have cancelled it."""
        if not self.handle.cancelled():
            self.handle.cancel()
            self.callback(*self.arguments)


class Firings:
    """The timers of one instance.

    Args:
        code: Identifies the app's code.
        is_in_kit: The instance runs in `rekindle.testing`.
    """

    def __init__(
        self, link: Link, progress: Progress, memos: Memos, loop: asyncio.AbstractEventLoop, code: int, is_in_kit: bool
    ) -> None:
        self.is_asking = False
        """An `elapse` has no answer yet."""
        self.threads: ThreadCounts | None = None
        self._link, self._progress, self._memos, self._loop, self._code = link, progress, memos, loop, code
        self._timers: dict[tuple[int, ...], _Timer] = {}
        """By their names without the delay."""
        self._prune_at = _PRUNING_SLACK
        self._due: list[_Timer] = []
        self._position = BEFORE_CHECKPOINT
        self._ordinals = [0, 0]
        self._repeats: Counter[tuple[int, int]] | None = Counter() if is_in_kit else None
        self._held_since: float | None = None
        self._threads_since: float | None = None
        self._skipped_seconds = 0.0
        self._has_given_up = False
        self._may_lack_timeout = progress.is_restored
        self._announced: _Timer | None = None
        """The timeout of the latest wait, whose expiry the agent has been told."""

    def set(
        self, schedule: Schedule, wake: Callable[[], None], due: float, call: tuple[Any, ...], context: Context | None
    ) -> asyncio.TimerHandle:
        """Does the work of `loop.call_at`. `call` is the callback with its arguments, and `wake` leads to `ask`."""
        self._follow_position()
        is_sleep = len(call) == 3 and asyncio.isfuture(call[1])
        self._ordinals[is_sleep] += 1
        delay_ms = (call[0].delay if isinstance(call[0], Alarm) else due - time.monotonic()) * 1000
        delay_ms = round(max(delay_ms, 0)) if delay_ms < _MAX_DELAY_MS else _MAX_DELAY_MS
        name = Name(*self._position, int(is_sleep), self._ordinals[is_sleep], delay_ms)
        timer = _Timer(name, due, call, copy_context() if context is None else context)
        timer.lead = self._skipped_seconds
        timer.handle = schedule(due, self._note_due, timer, wake, context=timer.context)
        if len(self._timers) >= self._prune_at:
            self._timers = {key: it for key, it in self._timers.items() if it.is_pending}
            self._prune_at = 2 * len(self._timers) + _PRUNING_SLACK
        self._timers[name[:-1]] = timer
        if not is_sleep:
            self._note_polling()
        if self._held_since is not None:
            wake()
        return timer.handle

    def _note_polling(self) -> None:
        """Follows a new timeout. If the announced one has expired and the role has made no call since its wait, it polls that wait."""
        announced = self._announced
        if announced is not None and announced.has_fired:
            self._announced = None
            if self._position == (announced.name.round, announced.name.calls + 1):
                self._memos.tell(_EXPIRY, "")

    @property
    def has_due(self) -> bool:
        """Whether a timer waits for its turn."""
        return any(timer.is_pending for timer in self._due)

    def awaits_only_timeouts(self, is_past_journal: bool) -> bool:
        """Whether the rest of the journal depends on no pending timer, unless it has that timer's firing."""
        has_sleep = any(timer.name.is_sleep and timer.is_pending for timer in self._timers.values())
        return not has_sleep and (is_past_journal or self._memos.get(_COMPLETE) is not None)

    def note_wait(self, key: str) -> None:
        """Precedes the request for a wait. Tells the agent when a timeout that was set for it expires.

        A replay may leave the wait out from then on, as with `if time_left > 0: await wait_for(ctx.signal(...), time_left)`.
        """
        self._follow_position()
        own = (self._timers.get((*self._position, 0, ordinal + 1)) for ordinal in range(self._ordinals[0]))
        if timeouts := [timer for timer in own if timer is not None and timer.is_pending]:
            self._announced = min(timeouts, key=lambda timer: timer.due)
            left_ms = min((self._announced.due - time.monotonic()) * 1000, _MAX_DELAY_MS)
            self._memos.tell(_EXPIRY, f"{round(time.time() * 1000 + left_ms)} {key}")

    def ask(self, seen: int, takes_seconds: float) -> None:
        """Asks to fire the timers that are due. The role has handled `seen` frames, the last one so long ago."""
        self._follow_position()
        if self._link.is_closed or self._position == BEFORE_CHECKPOINT:
            self.release()
        elif self._repeats is not None and not self.is_asking:
            self._fire([timer for timer in self._due if self._is_polling(timer.name, self._repeats)])
        self._due = [timer for timer in self._due if timer.is_pending]
        if self._due and not self.is_asking:
            names = [timer.name for timer in self._due[:_MAX_BATCH]]
            text = json.dumps([self._position, round(takes_seconds), names, self._code], separators=(",", ":"))
            is_optional = all(name.is_sleep for name in names)
            self.is_asking = True
            self._link.write(json.dumps({"type": "elapse", "timers": text, "seen": seen, "optional": is_optional}))

    def release(self) -> None:
        """Fires the timers that are due, without a record."""
        due, self._due = self._due, []
        self._fire(due)

    def must_wait(self, header: Header, is_blocked: Callable[[], bool]) -> bool:
        """Whether an `elapsed` frame waits for a role that has yet to get as far as the recorded run, as after a thread."""
        if header["firing"] != "replayed" or self._link.is_closed:
            return False
        position, seconds, names, _ = _parse(header["timers"])
        self._follow_position()
        is_set = all(name[:2] != self._position or name.ordinal <= self._ordinals[name.is_sleep] for name in names)
        if self._position >= position and is_set:
            self._has_given_up = False
            return self._awaits_thread(names)
        are_sleeps = all(name.is_sleep for name in names)
        if (self._has_given_up and are_sleeps) or is_blocked():
            return False
        now = time.monotonic()
        if self._position == BEFORE_CHECKPOINT:
            self._held_since = now
            self.release()
            return True
        self._held_since = self._held_since or now
        if now > self._held_since + 2 * seconds + _PATIENCE_SECONDS:
            self._has_given_up = True
            if not are_sleeps:
                self._dispute(position)
            return False
        # An edit may have added a sleep on the way there.
        self._fire([timer for timer in self._due if timer.name.is_sleep])
        return True

    def deliver(self, header: Header) -> None:
        """Handles `elapsed`."""
        firing, (position, _, names, code) = header["firing"], _parse(header["timers"])
        self._held_since = None
        if firing == "recorded" and self.threads is not None:
            self.threads.record(names[0][:-1])
        if firing == "replayed":
            for name in names:
                timers = self._find(name, position[0], code == self._code)
                for found in timers:
                    self._skipped_seconds = max(self._skipped_seconds, found.due + found.lead - time.monotonic())
                    if isinstance(found.callback, Alarm):
                        found.callback.recorded_delay = name.delay_ms / 1000 + _DELAY_SLACK_SECONDS
                self._fire(timers)
            return
        self.is_asking = False
        if firing != "declined":
            self._fire([timer for name in names if (timer := self._timers.get(name[:-1])) is not None])
        if firing == "unrecorded":
            self._may_lack_timeout |= not all(name.is_sleep for name in names)
        elif firing == "recorded" and not self._may_lack_timeout and self._repeats is None:
            self._memos.put(_COMPLETE, "", lasting=True)

    def _awaits_thread(self, names: list[Name]) -> bool:
        """Whether a thread still runs that had ended when the recorded timers fired. It gets the time that the replay has skipped."""
        if self.threads is None or not self.threads.has_more_than_recorded(names[0][:-1]):
            self._threads_since = None
            return False
        now = time.monotonic()
        self._threads_since = self._threads_since or now
        took_seconds = self._skipped_seconds + max(name.delay_ms for name in names) / 1000
        return now < self._threads_since + 2 * took_seconds + _PATIENCE_SECONDS

    def _note_due(self, timer: _Timer, wake: Callable[[], None]) -> None:
        if self._link.is_closed and not timer.has_fired:
            timer.has_fired = True
            timer.run()
        elif not timer.has_fired:
            self._due.append(timer)
            wake()

    def _fire(self, timers: list[_Timer]) -> None:
        """They run in one iteration of the loop, as asyncio runs timers that are due together."""
        for timer in timers:
            if timer.is_pending:
                timer.has_fired = True
                self._loop.call_soon(timer.run, context=timer.context)

    def _find(self, name: Name, round: int, is_same_code: bool) -> list[_Timer]:
        """The timer that a recorded name stands for, if the role has set it. `round` is that of the firing."""
        exact = self._timers.get(name[:-1])
        # A restored role sets the timers around its loop at another position than the first run.
        is_restored = name[:2] == BEFORE_CHECKPOINT or name.round < self._progress.restored_round
        # A measured delay depends on timing, so it decides only where the ordinal cannot.
        if exact is not None and ((is_same_code and exact.is_pending and not is_restored) or exact.name.has_delay_of(name)):
            return [exact]
        pending = [it for it in self._timers.values() if it.is_pending and it.name.is_sleep == name.is_sleep]
        if is_restored:
            similar = [it for it in pending if it.name.round < round]
        else:
            similar = [it for it in pending if it.name[:2] == name[:2]]
        if close := [it for it in similar if it.name.has_delay_of(name)]:
            return close[:1]
        if exact is not None:
            return [exact]
        return similar if is_restored and len(similar) == 1 else []

    def _follow_position(self) -> None:
        if (position := self._progress.position()) != self._position:
            self._position, self._ordinals = position, [0, 0]
            if self._repeats is not None:
                self._repeats.clear()

    @staticmethod
    def _is_polling(name: Name, repeats: Counter[tuple[int, int]]) -> bool:
        """Counts a firing in the test kit."""
        kind = name.is_sleep, (name.delay_ms + 5).bit_length()
        repeats[kind] += 1
        return repeats[kind] > (_KIT_SLEEPS if name.is_sleep else _KIT_TIMEOUTS)

    def _dispute(self, position: tuple[int, int]) -> None:
        if self._memos.get(consent := f"timers/{position[0]}.{position[1]}") is None and self._link.on_divergence:
            self._memos.dispute(consent)
            self._link.on_divergence(
                "a timeout of asyncio has expired in the recorded run, and the replay does not get to it in time; move "
                "slow work from the role into a step, or resume this session with `--accept-changes` to skip that expiry"
            )


def _parse(text: str) -> tuple[tuple[int, int], int, list[Name], int]:
    """The role's position when the timers were due, the seconds since its last frame, the timers, and the code that set them."""
    (round, calls), seconds, names, code = json.loads(text)
    return (round, calls), seconds, [Name(*name) for name in names], code
