"""Decodes how each simulated run of a test has ended, and calls the test's own check function on that outcome."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, Literal

from .. import codecs
from ..message import Message
from ..worker.transport import Header
from .plan import Plan, step_loop


@dataclass(frozen=True)
class Outcome:
    """How one run has ended."""

    point: str | None
    """What a role waited for when `cancel="everywhere"` cancelled the run, if it did."""
    status: Literal["completed", "cancelled", "failed", "timed_out"]
    reason: str
    """Why the session has not completed."""
    result: Any
    """None unless it has completed."""
    orphaned_steps: list[str]
    """The names of the steps whose effects are left behind, and "cleanup" if that has failed."""
    choices: dict[str, list[str]] = field(default_factory=dict)
    """The labels that each played role has chosen. As the option `choices`, they repeat this run."""
    received: dict[str, list[Message[Any]]] = field(default_factory=dict, compare=False)
    """The messages that each played role or member has received, if it has received any."""


Check = Callable[[Outcome], object]


def decode(plan: Plan, header: Header, body: bytes, received: dict[str, list[Message[Any]]]) -> Outcome:
    """Reads the directive `outcome`."""
    content_type = header["content_type"]
    result = codecs.decode(content_type, body, plan.result_type(header.get("result_role"))) if content_type else None
    ending = header["point"], header["status"], header["reason"]
    return Outcome(*ending, result, header["orphaned_steps"], header.get("choices", {}), received)


def judge(check: Check, outcome: Outcome, loop: asyncio.AbstractEventLoop) -> None:
    """Calls the check. An async one runs on the same loop as the steps."""
    try:
        if not inspect.isawaitable(verdict := check(outcome)):
            return
        if (own_loop := step_loop.get()) is None:
            loop.run_until_complete(verdict)
        else:
            asyncio.run_coroutine_threadsafe(_wait(verdict), own_loop).result()
    except BaseException as error:
        if outcome.point is not None and sys.version_info >= (3, 11):
            error.add_note(f"the session was cancelled while {outcome.point}")
        if outcome.choices and sys.version_info >= (3, 11):
            error.add_note(f"the run had choices={outcome.choices}")
        raise


async def _wait(verdict: Awaitable[object]) -> None:
    await verdict
