"""Makes a replay wait for a timer of asyncio that cancelled a call of the context, as in `asyncio.wait_for`.

A replay answers at once, so the call would beat the timer. The cancellation therefore adds a step that does nothing to
the journal. The agent withholds the later answers until the replay requests that step, which it does when the same
timer has fired again. If the replay goes another way, the agent stops it with the step's name, which holds the line.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable
from typing import Any

from ..replay import places
from ..replay.run import RoleRun
from ..replay.scope import current_run
from ..transport import introspection
from .call import Call
from .step import Step, StepTable


def track(loop: asyncio.AbstractEventLoop) -> None:
    """Makes the timers that roles set on `loop` tell their instance when they fire."""
    if "call_at" in vars(loop):
        return
    original = loop.call_at

    def call_at(
        when: float, callback: Callable[..., Any], *args: Any, context: contextvars.Context | None = None
    ) -> asyncio.TimerHandle:
        run = current_run.get() if context is None else context.get(current_run)
        if run is None:
            return original(when, callback, *args, context=context)
        return original(when, _fire, run, places.caller(), callback, args, context=context)

    vars(loop)["call_at"] = call_at


def _fire(run: RoleRun, place: str | None, callback: Callable[..., Any], args: tuple[Any, ...]) -> None:
    # While the role is still reacting to an answer, a cancellation is the answer's doing.
    if run.has_requests() and not introspection.is_woken(run.loop, current_run):
        run.tasks.is_concurrent = True
        run.tasks.woken_by_timer = place or "a task of the role"
    callback(*args)


def record_cancellation(run: RoleRun, steps: StepTable, place: str) -> None:
    """Warns, and adds the step."""
    run.link.warn_once(
        f"{place}: a timer of asyncio cancelled a call of `ctx`, so each replay has to wait for that timer again; "
        "use `ctx.sleep`, or the `timeout=` of `ctx.receive`, `ctx.step` or `ctx.call`"
    )
    name = f"asyncio timer at {place} cancels a ctx call"
    call = Call(run, run.progress.key("asyncio-timer"), name, _nothing)
    call.idempotent = call.readonly = call.is_marker = True
    Step(steps, call).abandon()


async def _nothing() -> None:
    pass
