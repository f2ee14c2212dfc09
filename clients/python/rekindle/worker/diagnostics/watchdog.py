"""Writes the stack that blocks the event loop to standard error, where the agent reads it."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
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
from ..transport.selector import WatchedSelector

_PROBE_INTERVAL = 0.25
_PROBES_PER_STALL = 4
_LINE_BYTES = 3500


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
