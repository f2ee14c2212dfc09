"""Enforces `max_steps`. A worker lends its step slots (places) to its agents, and each `run` frame uses one up.

Everything runs on the roles' loop, except `Place.vacate` and `Place.occupy`.
"""

from __future__ import annotations

import asyncio
import contextvars
import logging
from collections import Counter
from collections.abc import Callable
from functools import partial

from . import Header, loops

_STANDSTILL_SECONDS = 60.0
_KEEP_SECONDS = 30.0


class Places:
    """Those of one worker. Its connections take turns."""

    def __init__(self, count: int, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.count = count
        self._free = count
        self._requests: dict[Loan, int] = {}
        self._is_lending = False
        self._standstill: asyncio.TimerHandle | None = None
        self._has_warned = False

    def request(self, loan: Loan, count: int) -> None:
        """Lends this many more places to a connection, as they become free."""
        self._requests[loan] = self._requests.get(loan, 0) + count
        self._lend_soon()

    def withdraw(self, loan: Loan) -> None:
        """Drops the requests of a connection."""
        self._requests.pop(loan, None)

    def add_free(self, count: int) -> None:
        """With a negative count, takes places even if none is free."""
        self._free += count
        self._lend_soon()

    def _lend_soon(self) -> None:
        if self._requests and not self._is_lending:
            self._is_lending = True
            self.loop.call_soon(self._lend, context=contextvars.Context())

    def _lend(self) -> None:
        self._is_lending = False
        lent: Counter[Loan] = Counter()
        while self._free > 0 and self._requests:
            loan = next(iter(self._requests))
            if (rest := self._requests.pop(loan) - 1) > 0:
                self._requests[loan] = rest
            self._free -= 1
            lent[loan] += 1
        for loan, count in lent.items():
            loan.extend(count)
        if lent and self._standstill is not None:
            self._standstill.cancel()
            self._standstill = None
        if self._requests and self._standstill is None and not self._has_warned:
            self._standstill = self.loop.call_later(_STANDSTILL_SECONDS, self._warn)

    def _warn(self) -> None:
        if self._requests:
            self._has_warned = True
            text = "steps have waited %.0f s for a place, because none of the running ones has ended (max_steps=%d)"
            logging.getLogger("rekindle").warning(text, _STANDSTILL_SECONDS, self.count)


class Loan:
    """The places that one connection holds, until attempts take them."""

    def __init__(self, places: Places, send: Callable[[str], None]) -> None:
        self._places = places
        self._send = send
        self._held = 0
        self._unread_runs: Counter[int] = Counter()
        """By instance."""

    def observe(self, instance: int, header: Header, has_reader: bool) -> None:
        """Takes each frame from the agent."""
        kind = header["type"]
        if kind == "reserve":
            self._places.request(self, header["count"])
        elif kind == "unreserve":
            self._free(header["count"])
        elif kind == "run" and has_reader:
            self._unread_runs[instance] += 1
        elif kind == "run":
            self._free(1)

    def extend(self, count: int) -> None:
        """Answers `reserve`."""
        self._held += count
        self._send(f'{{"type":"reserved","count":{count}}}')

    def take(self, instance: int) -> Place:
        """Passes the place of a `run` frame to its attempt."""
        self._unread_runs[instance] -= 1
        self._held -= 1
        return Place(self._places)

    def forget(self, instance: int) -> None:
        """Frees the places of an instance that reads no further frame."""
        self._free(self._unread_runs.pop(instance, 0))

    def close(self) -> None:
        """Running attempts keep their places beyond the connection."""
        self._places.withdraw(self)
        self._unread_runs.clear()
        self._free(self._held)

    def _free(self, count: int) -> None:
        self._held -= count
        self._places.add_free(count)


class Place:
    """That of one attempt, until its code has ended."""

    def __init__(self, places: Places) -> None:
        self._places = places
        self._absences = 0

    def release(self) -> None:
        """Frees it, because the code has ended."""
        self._count_absence(1)

    def keep_for(self, compensation: asyncio.Task[None]) -> None:
        """Passes it on to the compensation of a late success. That may wait for a lost agent, so the time is limited."""
        self._count_absence(-1)
        waiting = asyncio.Task(asyncio.wait([compensation], timeout=_KEEP_SECONDS), loop=self._places.loop)
        waiting.add_done_callback(lambda _: self.release())

    def vacate(self) -> None:
        """Frees it while the code waits for a session, whose steps may need it."""
        loops.post(self._places.loop, partial(self._count_absence, 1))

    def occupy(self) -> None:
        """Ends `vacate`. The code continues at once, because the steps that have the places may wait for a lock that it holds."""
        loops.post(self._places.loop, partial(self._count_absence, -1))

    def _count_absence(self, change: int) -> None:
        was_free = self._absences > 0
        self._absences += change
        self._places.add_free((self._absences > 0) - was_free)
