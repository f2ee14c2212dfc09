"""Writes the stack that blocks the event loop to standard error, which goes to the log of the agent."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import json
import os
import sys
import threading
import time
import traceback
from types import FrameType

from . import introspection
from .scope import current_instance, current_step

_PROBE_INTERVAL = 0.25
_PROBES_PER_STALL = 4
_LINE_BYTES = 3500
_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep


def start(loop: asyncio.AbstractEventLoop) -> None:
    """Must be called in the thread that runs `loop`."""
    threading.Thread(target=_watch, args=(loop, threading.get_ident()), name="rekindle-watchdog", daemon=True).start()


def _watch(loop: asyncio.AbstractEventLoop, thread: int) -> None:
    turned = threading.Event()
    while True:
        turned.clear()
        loop.call_soon_threadsafe(turned.set, context=contextvars.Context())
        # Several short waits, because one long one also ends when the whole process was frozen.
        if not any(turned.wait(_PROBE_INTERVAL) for _ in range(_PROBES_PER_STALL)):
            frame = sys._current_frames().get(thread)
            if frame is not None and loop.is_running() and (line := _report(frame)):
                with contextlib.suppress(OSError):
                    os.write(2, line)
            del frame
            turned.wait()
        time.sleep(_PROBE_INTERVAL)


def _report(innermost: FrameType) -> bytes | None:
    report: dict[str, object] = {}
    frames = []
    for frame, line in traceback.walk_stack(innermost):
        if frame.f_globals.get("__name__") in ("bdb", "pdb"):
            return None
        if (context := introspection.callback_context(frame)) is not None:
            step = context.get(current_step)
            if (instance := step[0].instance if step else context.get(current_instance)) is not None:
                report["instance"] = instance.id
            break
        if frame is innermost or not frame.f_code.co_filename.startswith(_PACKAGE):
            frames.append((frame, line))
    entries = traceback.StackSummary.extract(frames, limit=40).format()
    while True:
        report["stack"] = "".join(reversed(entries)).rstrip()
        text = f"rekindle-stall {json.dumps(report)}\n".encode()
        if len(text) <= _LINE_BYTES:
            return text
        entries.pop()
