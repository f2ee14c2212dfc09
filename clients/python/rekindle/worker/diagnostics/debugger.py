"""Connects `breakpoint()` to the terminal of `rekindle dev` or `rekindle run`."""

from __future__ import annotations

import os
import sys
from functools import cache
from typing import Any, TextIO

from ...tracebacks import user_paths
from ..steps.breakpoints import stops


def install() -> None:
    """Sets the breakpoint hook, unless `PYTHONBREAKPOINT` chooses another debugger."""
    if not os.environ.get("PYTHONBREAKPOINT"):
        sys.breakpointhook = _breakpoint


@cache
def _terminal() -> tuple[TextIO, TextIO]:
    reader = open(os.environ["REKINDLE_DEBUG_STDIN"], encoding="utf-8")
    return reader, open(os.environ["REKINDLE_DEBUG_STDOUT"], "a", buffering=1, encoding="utf-8")


def _breakpoint(*_arguments: object, **_keywords: object) -> None:
    try:
        reader, writer = _terminal()
    except (KeyError, OSError):
        print(
            "breakpoint() is ignored because this worker has no terminal; use `rekindle dev` to debug", file=sys.stderr
        )
        return
    with stops.stop():
        import pdb

        class Debugger(pdb.Pdb):
            def interaction(self, *arguments: Any, **keywords: Any) -> None:
                with stops.stop():
                    super().interaction(*arguments, **keywords)

            def format_stack_entry(self, *arguments: Any, **keywords: Any) -> str:
                return user_paths(super().format_stack_entry(*arguments, **keywords))

        debugger = Debugger(stdin=reader, stdout=writer, nosigint=True)
    debugger.use_rawinput = False
    debugger.set_trace(sys._getframe(1))
