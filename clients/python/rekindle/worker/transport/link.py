"""Sends the frames of one role instance over the shared connection, within its flow-control credit."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Sequence
from functools import partial
from json.encoder import encode_basestring_ascii as quote
from typing import NoReturn

from ... import codecs
from ...codecs.envelope import Body, Encoded, Part
from ...errors import Aborted
from ...masking import masked
from . import Header, real_time
from .grant import Send
from .holdback import Holdback
from .introspection import Answer
from .losses import Losses

Write = Callable[[int, str, Sequence[Part]], None]

_INITIAL_CREDIT_BYTES = 8 << 20
_FRAME_COST_BYTES = 64
_TIME_SLICE = 0.01
_LOG_CHARACTERS = 16_000


class Link:
    """Writes an instance's frames for as long as the agent takes them."""

    def __init__(self, id: int, start: Header, write: Write, watch: Callable[[int], None]) -> None:
        self.id = id
        self.is_active = False
        """The idle sweeper has been told of activity since its last sweep, and need not be told again."""
        self.is_stopped = False
        """The role knows that its session is stopping, through `stop` or `cancel`."""
        self.is_cancelled = False
        self.is_closed = False
        """The role's code may no longer call the agent, because the instance has failed or ended."""
        self.is_aborted = False
        self.is_gone = False
        self.unseen_firings: int = start["ledger"].get("firings", 0)
        """The recorded firings of timers that the role has yet to get."""
        self.holdback: Holdback | None = None
        """Exists once the role has created a task."""
        self.losses: Losses | None = None
        """Likewise."""
        self.on_divergence: Callable[[str], None] | None = None
        """Is set while the instance runs."""
        self.on_crash: Callable[[BaseException], None] | None = None
        """Restarts the role for an error that its code must not catch. Is set while the instance runs."""
        self.on_result: Callable[[Header, Body], None] | None = None
        """Takes a `result` that the agent does not send. Is set while the instance may get answers."""
        self.on_request: Callable[[], None] | None = None
        """Is called by the task that is about to send a request. Is set once the role has cancelled a task."""
        self._start = start
        self._write = write
        self._watch = watch
        self.last_request = 0
        self._warnings: set[str] = set()

    def write(self, header: str, parts: Sequence[Part] = (), always: bool = False) -> None:
        """Sends a frame. Without `always`, drops it if the agent has given up on the instance."""
        if always or not (self.is_aborted or self.is_gone):
            if self.holdback is not None and self.holdback.frames:
                self.holdback.add(None, header, parts)
            else:
                self._write(self.id, header, parts)

    def detach(self) -> None:
        """Drops all further frames, because the instance no longer has an agent."""
        self._write = lambda *_frame: None
        self.on_result = None

    def write_effect(self, header: str, parts: Sequence[Part] = ()) -> None:
        """Sends the latest request, which is for a step or a child."""
        if self.holdback is None or self.is_closed:
            self.write(header, parts)
        else:
            self.holdback.add(self.last_request, header, parts)

    def write_unless_crashing(self, header: str) -> None:
        """Sends a frame that the agent records, and that a replay would not repeat if a crash had caused it."""
        if self.is_closed:
            return
        if self.holdback is None:
            self.write(header)
        elif not (self.is_aborted or self.is_gone):
            self.holdback.add(0, header, ())

    def note_abandoned(self, request: int, key: str, attempt: int, grace_ms: int | None, first_request: int) -> None:
        """Reports that the caller of a step or child has stopped waiting, unless a restart is about to take that back."""
        if self.is_closed or self.is_cancelled:
            return
        grace = "" if grace_ms is None else f',"grace_ms":{grace_ms}'
        cause = ',"interrupted":true' if self.holdback is not None and self.holdback.follows_failure else ""
        cause += ',"repeated":true' if self.unseen_firings else ""
        header = f'{{"type":"abandon","key":{quote(key)},"attempt":{attempt}{grace}{cause}}}'
        if self.holdback is None:
            self.write(header)
        else:
            self.holdback.add_abandonment(request, header)
        if self.losses is not None:
            self._list(self.losses.take_overlapping(first_request), "")

    def report_losses(self) -> None:
        """Has the agent list the results that no code has taken."""
        if self.losses is not None and not (self.is_closed or self.is_cancelled):
            self._list(self.losses.lost(is_certain=True), ',"untaken":true')
            self._list(self.losses.lost(is_certain=False) + self.losses.overlapping(), "")
            self.losses = Losses()

    def _list(self, keys: list[str], fields: str) -> None:
        for key in keys:
            self.write(f'{{"type":"unreceived","key":{quote(key)}{fields}}}')

    def hold_effects(self) -> Holdback:
        """Passes all further requests for effects through the holdback."""
        self.holdback = self.holdback or Holdback(partial(self._write, self.id))
        return self.holdback

    def next_request(self) -> int:
        """Returns the number of a request that the caller is about to send."""
        self.last_request += 1
        if self.on_request is not None:
            self.on_request()
        if not self.is_active:
            self.note_activity()
        return self.last_request

    def note_activity(self) -> None:
        """Makes the idle sweeper examine the instance."""
        self.is_active = True
        self._watch(self.id)

    def stop_replay(self, cause: str) -> NoReturn:
        """Ends the instance from inside the role's code. Nothing that the role does afterwards has an effect."""
        if self.on_divergence is not None and not self.is_aborted:
            self.on_divergence(cause)
        raise Aborted

    def log(self, level: str, text: str) -> None:
        """Adds a line to the session's log."""
        self.write(f'{{"type":"log","level":{quote(level)},"text":{quote(masked(text[:_LOG_CHARACTERS]))}}}')

    def warn(self, text: str) -> None:
        """Logs a warning. If the session no longer listens, it goes to the agent's log."""
        if self.is_aborted or self.is_gone:
            print(f"WARNING session `{self._start['session']}`, role `{self._start['role']}`: {text}", file=sys.stderr)
        else:
            self.log("warning", text)

    def warn_once(self, text: str) -> None:
        """Logs a warning that starts with a line of the app, unless that line has had one."""
        if (place := text.partition(": ")[0]) not in self._warnings:
            self._warnings.add(place)
            self.warn(text)


class Credit:
    """Applies backpressure to messages, outputs and streams."""

    def __init__(self, link: Link) -> None:
        self.waiters: list[Answer] = []
        self._link = link
        self._bytes = _INITIAL_CREDIT_BYTES
        self._is_waived = False
        self.resumed_at = real_time.monotonic()
        """When the role last had a frame, or let others run."""

    async def emit(self, fields: str, encoded: Encoded, is_concurrent: bool, send: Send | None = None) -> None:
        """Sends a frame that costs credit. An attempt with a grant passes its own `send`."""
        if self._bytes <= 0 or self.waiters:
            await self._emit_later(fields, encoded, send)
            return
        self._spend(fields, encoded, send)
        # A role that emits without ever waiting must let other instances run. One with several tasks is exempt,
        # because yielding by the clock would interleave them differently on replay.
        if not is_concurrent and real_time.monotonic() > self.resumed_at + _TIME_SLICE:
            await asyncio.sleep(0)
            self.resumed_at = real_time.monotonic()

    async def _emit_later(self, fields: str, encoded: Encoded, send: Send | None) -> None:
        """Waits for credit, first come first served."""
        content_type, body = codecs.join(encoded)
        turn = Answer()
        self.waiters.append(turn)
        self.grant()
        self._link.note_activity()
        try:
            await turn
            self._spend(fields, (content_type, (body,)), send)
        finally:
            self.waiters.remove(turn)
            self.grant()
        if self._is_waived:
            await (asyncio.sleep(0) if send else Answer())

    def waive(self) -> None:
        """No more credit comes. Attempts with a grant need none from now on, and the role stays suspended."""
        self._is_waived, self._bytes = True, 0
        self.grant()

    def _spend(self, fields: str, encoded: Encoded, send: Send | None) -> None:
        content_type, parts = encoded
        self._bytes -= (len(parts[0]) if len(parts) == 1 else codecs.size(encoded)) + _FRAME_COST_BYTES
        (send or self._link.write)(f'{{{fields},"content_type":"{content_type}"}}', parts)

    def grant(self, added_bytes: int = 0) -> None:
        """Wakes the first waiter if there is credit."""
        self._bytes += added_bytes
        if (self._bytes > 0 or self._is_waived) and self.waiters and not self.waiters[0].done():
            self.waiters[0].set_result(None)
