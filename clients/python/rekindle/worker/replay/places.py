"""Finds the lines of the app's code that led to a call of the SDK, so that messages can name them and checkpoints can identify the call."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from functools import lru_cache, partial
from types import FrameType
from typing import TYPE_CHECKING, Any

from ...errors import printable
from ...tracebacks import PACKAGE_DIRECTORY

if TYPE_CHECKING:
    from .checkpoints.marks import Site

_ASYNCIO = os.path.dirname(asyncio.__file__) + os.sep
_EVENTS = _ASYNCIO + "events.py"
_RUNTIME = (PACKAGE_DIRECTORY, _ASYNCIO, os.path.join(os.path.dirname(os.path.dirname(asyncio.__file__)), "random.py"))


def caller() -> str | None:
    """The innermost line of the app, such as `app.py:12`."""
    frame = calling_frame()
    return None if frame is None else name(frame.f_code.co_filename, frame.f_lineno)


def calling_frame() -> FrameType | None:
    """The innermost frame of the app. None if a call of the context is a task of its own."""
    # The direct caller is in this package.
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and (file := frame.f_code.co_filename) != _EVENTS:
        if not file.startswith((PACKAGE_DIRECTORY, _ASYNCIO)):
            return frame
        frame = frame.f_back
    return None


def definition(function: Callable[..., Any]) -> str | None:
    """The first line of a function that is written in Python."""
    code = getattr(function.func if isinstance(function, partial) else function, "__code__", None)
    return None if code is None else name(code.co_filename, code.co_firstlineno)


@lru_cache(maxsize=4096)
def name(file: str, line: int) -> str:
    """Leaves out the directory, which differs between hosts."""
    return printable(f"{os.path.basename(file)}:{line}")


def site(outermost: FrameType | None = None, innermost: FrameType | None = None) -> Site:
    """The app's frames that led to the running call.

    Known bounds shorten the search, for which Python builds an object per frame.
    """
    frames = []
    frame: FrameType | None = innermost or sys._getframe(2)
    while frame is not None and (file := frame.f_code.co_filename) != _EVENTS:
        if not file.startswith(_RUNTIME):
            frames.append((file, frame.f_code.co_name, frame.f_lineno))
        if frame is outermost:
            break
        frame = frame.f_back
    return tuple(frames[::-1])


def site_in_role(main: Any, innermost: FrameType | None = None) -> Site:
    """Like `site`. A call in another task follows the frames in which the role's coroutine waits."""
    if innermost is getattr(main, "cr_frame", None) and innermost is not None:
        return ((innermost.f_code.co_filename, innermost.f_code.co_name, innermost.f_lineno),)
    return site(main.cr_frame, innermost) if getattr(main, "cr_running", False) else _suspended(main) + site()


def _suspended(coroutine: Any) -> Site:
    frames = []
    while (frame := getattr(coroutine, "cr_frame", None)) is not None and not coroutine.cr_running:
        if not (file := frame.f_code.co_filename).startswith(_RUNTIME):
            frames.append((file, frame.f_code.co_name, frame.f_lineno))
        coroutine = coroutine.cr_await
    return tuple(frames)
