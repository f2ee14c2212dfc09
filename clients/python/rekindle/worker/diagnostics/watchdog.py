"""Writes the stack that blocks the event loop to standard error, where the agent reads it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import select
import selectors
import sys
import threading
import time
import traceback
from types import FrameType
from typing import NamedTuple

from ...tracebacks import PACKAGE_DIRECTORY, user_paths
from ..replay.run import RoleRun
from ..replay.scope import current_run
from ..steps import current_attempt
from ..steps.breakpoints import stops
from ..transport import introspection

_PROBE_INTERVAL = 0.25
_PROBES_PER_STALL = 4
_LINE_BYTES = 3500
_MAX_WAIT = 3600.0


class WatchedSelector(selectors.DefaultSelector):
    """Counts the iterations of its loop, and wakes the watchdog when the loop has work."""

    def __init__(self) -> None:
        super().__init__()
        self.iterations = 0
        self.is_waiting = False
        self._is_awaited = False
        self._working = threading.Event()
        self._epoll = select.epoll.fromfd(os.dup(self.fileno())) if hasattr(select, "epoll") else None

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        """Waits for I/O."""
        self.is_waiting = True
        try:
            return super().select(timeout)
        finally:
            self._end_wait()

    def wait_for_input(self, descriptor: int, timeout: float | None) -> bool:
        """Waits like `select`, and returns whether only this descriptor is readable. Other events remain for `select`."""
        if self._epoll is None:
            return False
        self.is_waiting = True
        try:
            events = self._epoll.poll(None if timeout is None else min(timeout, _MAX_WAIT), 2)
            return events == [(descriptor, select.EPOLLIN)]
        finally:
            self._end_wait()

    def close(self) -> None:
        """Also closes the second descriptor of the epoll set."""
        super().close()
        if self._epoll is not None:
            self._epoll.close()

    def _end_wait(self) -> None:
        self.is_waiting = False
        self.iterations += 1
        if self._is_awaited:
            self._is_awaited = False
            self._working.set()

    def wait_for_work(self) -> None:
        """Blocks the calling thread while the loop waits."""
        self._working.clear()
        self._is_awaited = True
        if self.is_waiting:
            self._working.wait()


def start(loop: asyncio.AbstractEventLoop, selector: WatchedSelector) -> None:
    """Must be called in the thread that runs `loop`."""
    arguments = (loop, selector, threading.get_ident())
    threading.Thread(target=_watch, args=arguments, name="rekindle-watchdog", daemon=True).start()


def _watch(loop: asyncio.AbstractEventLoop, selector: WatchedSelector, thread: int) -> None:
    iteration, probes = -1, 0
    while True:
        selector.wait_for_work()
        probes = probes + 1 if iteration == selector.iterations else 0
        iteration = selector.iterations
        # Several short waits, because one long one also ends when the whole process was frozen.
        # A breakpoint may follow a stall that has been reported.
        if probes == _PROBES_PER_STALL or (probes % _PROBES_PER_STALL == 0 and thread in stops.threads):
            frame = sys._current_frames().get(thread)
            if frame is not None and loop.is_running():
                with contextlib.suppress(OSError):
                    os.write(2, _report(frame))
            del frame
        time.sleep(_PROBE_INTERVAL)


class Stall(NamedTuple):
    """The role that blocks the loop, and its stack, innermost first."""

    run: RoleRun | None
    entries: list[str]


def examine(innermost: FrameType) -> Stall:
    """Reads the stack of the loop's thread."""
    run = None
    frames = []
    for frame, line in traceback.walk_stack(innermost):
        if frame.f_globals.get("__name__") in ("bdb", "pdb"):
            # An empty stack tells the agent that a debugger has stopped the loop.
            return Stall(None, [])
        if (context := introspection.callback_context(frame)) is not None:
            attempt = context.get(current_attempt)
            run = attempt.call.run if attempt else context.get(current_run)
            break
        if frame is innermost or not frame.f_code.co_filename.startswith(PACKAGE_DIRECTORY):
            frames.append((frame, line))
    return Stall(run, traceback.StackSummary.extract(frames, limit=40).format())


def _report(innermost: FrameType) -> bytes:
    run, entries = examine(innermost)
    report: dict[str, object] = {} if run is None else {"instance": run.link.id}
    while True:
        report["stack"] = user_paths("".join(reversed(entries))).rstrip()
        text = f"rekindle-stall {json.dumps(report)}\n".encode()
        if len(text) <= _LINE_BYTES:
            return text
        entries.pop()
