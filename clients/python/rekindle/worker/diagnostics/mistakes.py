"""Points out mistakes in a role's code, mostly those that cause no error, but lose work or are not durable."""

from __future__ import annotations

import asyncio
import inspect
import os
import re
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakSet, ref

from ...errors import printable, summary
from ..replay.run import RoleRun
from ..replay.scope import current_run
from ..steps.attempt import Attempts
from ..transport import introspection
from ..transport.selector import SelectorLoop, WatchedSelector

if TYPE_CHECKING:
    from typing_extensions import TypeVarTuple, Unpack

    Ts = TypeVarTuple("Ts")

_NEVER_AWAITED = r"coroutine 'Context\.(\w+)' was never awaited"
_LONG_TIMER_SECONDS = 60


class WorkerLoop(SelectorLoop):
    """Warns once per instance that stays in `asyncio.sleep`, `wait_for` or `timeout` for long, outside a step."""

    call_soon: Any = introspection.call_soon

    def __init__(self, selector: WatchedSelector) -> None:
        super().__init__(selector)
        if selector.can_wake:
            introspection.set_waker(self, selector.wake)
        self._warned: WeakSet[RoleRun] = WeakSet()

    def set_debug(self, enabled: bool) -> None:
        """Each future and callback asks for the mode, so no Python frame answers."""
        super().set_debug(enabled)
        vars(self)["get_debug"] = bool(enabled).__bool__

    def call_at(
        self, when: float, callback: Callable[[Unpack[Ts]], object], *args: Unpack[Ts], context: Context | None = None
    ) -> asyncio.TimerHandle:
        """Every timer of asyncio is set here."""
        timer = super().call_at(when, callback, *args, context=context)
        run = current_run.get() if context is None else context.get(current_run)
        if run is not None and (delay := when - super().time()) > _LONG_TIMER_SECONDS:
            check = partial(self._warn, ref(timer), ref(run), delay)
            super().call_at(super().time() + _LONG_TIMER_SECONDS, check, context=Context())
        return timer

    def _warn(self, timer_ref: ref[asyncio.TimerHandle], run_ref: ref[RoleRun], delay: float) -> None:
        timer, run = timer_ref(), run_ref()
        if timer is not None and not timer.cancelled() and run is not None and run not in self._warned:
            self._warned.add(run)
            run.link.log(
                "warning",
                f"the role waits on a timer of asyncio ({delay:.0f} s), which starts again after each crash; "
                "use `ctx.sleep`, or the `timeout=` of `ctx.receive` or `ctx.step`",
            )


def report_missing_awaits() -> None:
    """Copies Python's warning about a call of the context without `await` to the session's log."""
    original = warnings.showwarning

    def show(message: Any, category: Any, filename: str, lineno: int, file: Any = None, line: Any = None) -> None:
        run = current_run.get()
        if run is not None and (call := re.match(_NEVER_AWAITED, str(message))):
            place = printable(f"{os.path.basename(filename)}:{lineno}")
            run.link.log("warning", f"{place}: `ctx.{call[1]}` did nothing, because it lacks `await`")
        original(message, category, filename, lineno, file, line)

    warnings.showwarning = show
    # By default only the first session in each process would get the warning.
    warnings.filterwarnings("always", _NEVER_AWAITED, RuntimeWarning, append=True)


def remedy(error: BaseException, context: object) -> str:
    """Suggests the nearest name if a role has asked its context for one that it lacks."""
    if not (isinstance(error, AttributeError) and context is not None and error.obj is context and error.name):
        return ""
    import difflib

    nearest = difflib.get_close_matches(error.name, [name for name in dir(context) if not name.startswith("_")], 1)
    return f"; did you mean `ctx.{nearest[0]}`?" if nearest else ""


def report_unstarted_tasks(run: RoleRun) -> None:
    """Warns of the tasks that a returning role has created, but has given no chance to start."""
    for task in run.tasks.running:
        coroutine = task.get_coro()
        if inspect.iscoroutine(coroutine) and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
            run.link.log(
                "warning", f"the task `{coroutine.__qualname__}` never ran, because the role returned; await it first"
            )


@contextmanager
def report_slow_steps(run: RoleRun, attempts: Attempts, failure: BaseException | None) -> Iterator[None]:
    """Warns if a role that has ended waits long for its steps. Until they end, nothing else shows its exception."""

    def warn() -> None:
        ending = "returned" if failure is None else f"raised {summary(failure)}"
        if names := ", ".join(sorted({f"`{attempt.call.name}`" for attempt in attempts.open})):
            run.link.log(
                "warning", f"the role has {ending}, but waits for its running steps: {names}; limit them with `timeout=`"
            )

    # The extra second keeps the warning away from steps that are about to be interrupted.
    timer = run.loop.call_later(attempts.grace_ms / 1000 + 1, warn, context=Context())
    try:
        yield
    finally:
        timer.cancel()
