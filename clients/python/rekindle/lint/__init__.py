"""Implements the lint of `rekindle check`, which walks each role's code through its protocol's state machine without running it, to find
sends and receives that break the protocol. Only the command line imports this.

It is an abstract interpreter. It runs in the process that has imported the app, so names resolve to real functions. A
family is checked for its first three members and one more of each kind. One walk has at most 100,000 steps.

It cannot follow a role that sends or receives in a context manager or a recursive function, or that has too many paths.
Nor can it follow tasks that must interleave if they share variables, start further tasks, handle a cancellation or run
beside `ctx.gather`, or a role that needs an AI agent's protocol tools to reach its next message. It may miss a surplus
message of a task that the role awaits in a loop, with `asyncio.wait` or with `return_exceptions=True`.
"""

from __future__ import annotations

import inspect
import math
import os
import sys
import time
from collections.abc import Iterator
from typing import Any

from ..app import App
from ..errors import summary
from ..source_files import is_own
from ..worker.steps.signatures import unknown_varies
from .findings import Finding, Place, suggestion
from .machine import compile_networks
from .roles import check, own_roles

_BRIEF_S = 3.0
"""In CPU time, so that a busy machine shows the same warnings."""
_COMPILE_TIMEOUT_S = 20.0


def report(app: App, directory: str, is_brief: bool) -> dict[str, Any]:
    """Returns the findings as JSON. A failure of the lint is a part of the report.

    Args:
        app: The imported app.
        directory: Texts name files relative to it.
        is_brief: Limits the time, for commands that have another purpose.
    """
    deadline = time.thread_time() + _BRIEF_S if is_brief else math.inf
    try:
        networks = compile_networks(app, _COMPILE_TIMEOUT_S if is_brief else None) if own_roles(app) else {}
        verdicts = check(app, networks, deadline)
    except Exception as error:
        return {"warnings": [], "failure": summary(error)}

    def entry(role: str, finding: Finding, lead: str = "") -> dict[str, Any]:
        text = finding._replace(message=lead + finding.message).render(directory)
        file, line, _ = finding.place
        found = {"role": role, "file": file, "line": line, "message": finding.message, "text": text}
        return {**found, "advisory": True} if finding.is_advisory else found

    return {
        "warnings": [entry(it.role, warning) for it in verdicts for warning in it.warnings]
        + [entry("", warning) for warning in _unknown_varies()],
        "followed": [it.role for it in verdicts if not it.obstacle],
        "not_followed": [
            entry(it.role, it.obstacle, f"role `{it.role}` is not followed: ") for it in verdicts if it.obstacle
        ],
    }


def _unknown_varies() -> Iterator[Finding]:
    for function, (names, parameters) in list(unknown_varies.items()):
        code = getattr(inspect.unwrap(function), "__code__", function.__code__)
        for name in names if is_own(sys.modules.get(function.__module__)) else ():
            message = f"`varies` names `{name}`, which is not a parameter of `{function.__name__}`"
            hint = suggestion(name, parameters) or "a former name can go once no session has recorded it"
            yield Finding(Place(code.co_filename, code.co_firstlineno), message, hint)


def warn(app: App) -> None:
    """Prints the warnings to standard error."""
    for warning in report(app, os.getcwd(), is_brief=True)["warnings"]:
        print(f"warning: {warning['text']}", file=sys.stderr)
