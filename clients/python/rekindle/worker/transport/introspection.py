"""Inspects and drives the event loop where asyncio has no public API, mainly to tell what a role's tasks wait for. No other module uses
asyncio's private attributes.
"""

from __future__ import annotations

import asyncio
import heapq
import math
import sys
from collections.abc import Callable, Collection, Iterator
from contextvars import Context, ContextVar
from types import CoroutineType, FrameType
from typing import Any, NamedTuple, TypeVar

from . import real_time


T = TypeVar("T")

_TRACERS = {"ddtrace", "elasticapm", "instana", "logfire", "newrelic", "opentelemetry", "sentry_sdk"}
"""Their wrappers only pass a result on. Another library's may give it to the role in some other way."""
_PRIMITIVE_MODULES = ("asyncio.locks", "asyncio.queues")


class Answer(asyncio.Future[Any]):
    """A future that only a frame from the agent, or the end of the instance's own tasks, resolves."""

    sleeps_until: float | None = None
    """For `ctx.sleep`: its latest end by `time.monotonic()`."""


class Wait(NamedTuple):
    """Where a task is suspended, and the future for which it waits."""

    place: tuple[tuple[int, int], ...]
    future: object


def call_soon(loop: Any, callback: Callable[..., object], *args: Any, context: Context | None = None) -> asyncio.Handle:
    """The loop's method of this name, without its nested calls. Every wake-up of a task passes through it."""
    if loop._debug or loop._closed:
        return asyncio.BaseEventLoop.call_soon(loop, callback, *args, context=context)
    handle = asyncio.Handle(callback, args, loop, context)
    loop._ready.append(handle)
    return handle


def queue_callback(loop: Any, callback: Callable[..., object], args: tuple[Any, ...]) -> None:
    """The first half of `call_soon_threadsafe`. A loop that waits runs the callback only after `wake`."""
    if not loop._closed:
        loop._ready.append(asyncio.Handle(callback, args, loop, None))


def wake(loop: Any) -> None:
    """Ends the loop's wait. Any thread may call it, also after the loop has closed."""
    loop._write_to_self()


def set_waker(loop: Any, wake: Callable[[], None]) -> None:
    """Makes `call_soon_threadsafe` call `wake`, instead of writing to a socket that the loop then has to drain."""
    loop._write_to_self = wake


def has_ready_callbacks(loop: Any) -> bool:
    """Whether any callback runs in the next iteration."""
    return bool(loop._ready)


def run_ready_callbacks(loop: Any) -> None:
    """Does the work of the next iteration, without its poll. Only the last callback of an iteration may call this."""
    ready = loop._ready
    for _ in range(len(ready)):
        handle = ready.popleft()
        if not handle._cancelled:
            handle._run()


def time_until_iteration(loop: Any) -> float | None:
    """How long `run_ready_callbacks` can stand in for the loop, until that has a timer or stops. None stands for no limit."""
    if loop._stopping:
        return 0
    timers = loop._scheduled
    return timers[0]._when - real_time.monotonic() if timers else None


def runnable(loop: Any, owner: ContextVar[T]) -> set[T]:
    """The owners of the callbacks that run in the next iteration."""
    # Threads append to the queue, so it is copied before it is iterated.
    return {handle._context.get(owner) for handle in loop._ready.copy()}


def is_woken(loop: Any, owner: ContextVar[T]) -> bool:
    """Whether a callback of the current owner other than a timer is about to run."""
    handles = (handle for handle in loop._ready.copy() if not isinstance(handle, asyncio.TimerHandle))
    return any(handle._context.get(owner) is owner.get() for handle in handles)


def must_yield(loop: Any, owner: ContextVar[T]) -> bool:
    """Whether the current task could tell if its next `await` did not suspend it."""
    task: Any = asyncio.current_task(loop)
    has_due_timer = bool(loop._scheduled) and loop._scheduled[0]._when <= loop.time() and owner.get() in with_timers(loop, owner)
    return task is None or task._must_cancel or has_due_timer or owner.get() in runnable(loop, owner)


def callback_context(frame: FrameType) -> Context | None:
    """The context of the callback that the loop runs in this frame, if it does."""
    if frame.f_code is not asyncio.Handle._run.__code__:
        return None
    context: Context = frame.f_locals["self"]._context
    return context


def with_timers(loop: Any, owner: ContextVar[T], until: float = math.inf) -> set[T]:
    """The owners that wait for a timer of the loop, as in `asyncio.sleep` and `asyncio.wait_for`."""
    return {handle._context.get(owner) for handle in loop._scheduled if not handle.cancelled() and handle.when() <= until}


def is_scheduled(handle: Any) -> bool:
    """Whether a timer still waits for its time."""
    return bool(handle._scheduled) and not handle.cancelled()


def hasten(loop: Any, handles: Collection[Any]) -> None:
    """Makes timers due now, in this order."""
    for position, handle in enumerate(handles, -len(handles)):
        handle._when = position
    heapq.heapify(loop._scheduled)


def awaited_by(task: Any) -> object:
    """The future for which `task` waits, if any."""
    return task._fut_waiter


def wait_of(task: Any) -> Wait:
    """Two waits have the same place if the same calls have led to them."""
    return Wait(tuple((id(frame.f_code), frame.f_lasti) for frame in _frames(task)), awaited_by(task))


def has_raised(task: Any) -> bool:
    """Unlike `task.exception()`, this keeps asyncio's warning about an exception that nobody retrieves."""
    return task._exception is not None


def is_suspended(task: Any) -> bool:
    """Whether `task` waits for a future that is not yet resolved."""
    return task._fut_waiter is not None and not task._fut_waiter.done()


def maker_of(callback: object) -> str:
    """The name of the function of `asyncio.tasks` that has made this callback, if any."""
    return getattr(callback, "__qualname__", "").partition(".")[0] if getattr(callback, "__module__", "") == "asyncio.tasks" else ""


def failure_of_block(callback: Any, maker: str) -> Callable[[], bool] | None:
    """If the callback is that of a `gather` or a task group, returns a function that tells whether that block has raised."""
    if maker == "gather":
        # The variable is set only once all members have their callbacks.
        outer = dict(zip(callback.__code__.co_freevars, callback.__closure__ or ())).get("outer")
        return outer and (lambda: _has_failed(outer.cell_contents))
    group = getattr(callback, "__self__", None)
    return (lambda: bool(getattr(group, "_aborting", False))) if isinstance(group, getattr(asyncio, "TaskGroup", ())) else None


def _has_failed(future: Any) -> bool:
    """A `gather` that its caller has cancelled has not."""
    return future is not None and isinstance(future._exception, Exception)


def is_made_by_shield(task: Any) -> bool:
    """Whether `asyncio.shield`, which has called this function's caller, was given a coroutine of the app, and not a task."""
    frame = sys._getframe(2)
    outermost = _first_frame(task)
    return frame.f_locals.get("arg") is not task and not (outermost and outermost.f_globals.get("__name__", "").startswith("rekindle."))


def is_bare_branch(task: Any) -> bool:
    """Whether `asyncio.gather` has made the task for only the method of `ctx` that has called this function's caller."""
    frame = sys._getframe(2)
    outermost = _first_frame(task)
    is_decorator = outermost is frame.f_back and outermost is not None and outermost.f_globals.get("__name__") == "rekindle.steps"
    return (outermost is frame or is_decorator) and not task._log_destroy_pending


def is_wrapped(task: Any) -> bool:
    """Whether a tracer has put a coroutine of its own around the one for which the task was made."""
    return _first_frame(task) is not getattr(task.get_coro(), "cr_frame", None)


def _first_frame(task: Any) -> FrameType | None:
    """That of the task's coroutine. A tracer's wrapper stands for the coroutine that it was handed."""
    frame: FrameType | None = getattr(task.get_coro(), "cr_frame", None)
    while frame is not None and frame.f_globals.get("__name__", "").partition(".")[0] in _TRACERS:
        handed = {value for value in frame.f_locals.values() if type(value) is CoroutineType}
        if len(handed) != 1:
            break
        frame = handed.pop().cr_frame
    return frame


def _shielded_by(future: Any) -> object:
    """The task behind a future that `asyncio.shield` has returned."""
    for callback, _ in getattr(future, "_callbacks", None) or ():
        if maker_of(callback) == "shield" and "inner" in (names := callback.__code__.co_freevars):
            return callback.__closure__[names.index("inner")].cell_contents
    return None


def waits_for_primitive(task: Any) -> bool:
    """Whether `task` waits for one of asyncio's locks, events or queues."""
    return any(frame.f_globals.get("__name__") in _PRIMITIVE_MODULES for frame in _frames(task))


def waits_for_thread(task: Any) -> bool:
    """Whether `task` waits for an executor, as in `asyncio.to_thread`."""
    callbacks = getattr(task._fut_waiter, "_callbacks", None) or ()
    return any(getattr(callback, "__qualname__", "").startswith("_chain_future.") for callback, _ in callbacks)


def waits_for_turn(task: Any) -> bool:
    """Whether `task` waits to acquire a lock or a semaphore."""
    return any(it.f_globals.get("__name__") == "asyncio.locks" and it.f_code.co_name == "acquire" for it in _frames(task))


def waits_for_agent(task: Any, siblings: Collection[Any], is_own_primitive: Callable[[object], bool]) -> bool:
    """Whether `task` waits only for the agent or for `siblings`. False if that cannot be established."""
    return is_suspended(task) and is_woken_by_agent(task, siblings, is_own_primitive)


def is_woken_by_agent(task: Any, siblings: Collection[Any], is_own_primitive: Callable[[object], bool]) -> bool:
    """Like `waits_for_agent`, also for a task whose wait has just ended."""
    waiter = task._fut_waiter
    # A sibling that has ended is no longer listed.
    if _is_internal(waiter, siblings) or (isinstance(waiter, asyncio.Task) and waiter.done()):
        return True
    frames = list(_frames(task))
    for frame in frames:
        if frame.f_globals.get("__name__") in _PRIMITIVE_MODULES:
            return is_own_primitive(frame.f_locals.get("self"))
    if not frames:
        return False
    frame = frames[-1]
    module = frame.f_globals.get("__name__")
    if module == "asyncio.tasks" and frame.f_code.co_name == "_wait":
        return all(future.done() or _is_internal(future, siblings) for future in frame.f_locals["fs"])
    # Up to Python 3.11, it waits for a future of its own. After its timeout, a helper does so.
    for frame in frames[-2:] if module == "asyncio.tasks" else ():
        if frame.f_globals.get("__name__") == module and frame.f_code.co_name == "wait_for":
            return _is_internal(frame.f_locals["fut"], siblings)
    return bool(module == "asyncio.taskgroups")


def _is_internal(future: Any, siblings: Collection[Any]) -> bool:
    if isinstance(future, Answer) or future in siblings:
        return True
    gathered = getattr(future, "_children", None)
    if gathered is None and (inner := _shielded_by(future)) is not None:
        gathered = [inner]
    return gathered is not None and all(child.done() or _is_internal(child, siblings) for child in gathered)


def _frames(task: Any) -> Iterator[FrameType]:
    """The frames of a suspended task, outermost first."""
    coroutine = task.get_coro()
    while (frame := getattr(coroutine, "cr_frame", None) or getattr(coroutine, "ag_frame", None)) is not None:
        yield frame
        coroutine = coroutine.cr_await if hasattr(coroutine, "cr_await") else coroutine.ag_await
        if frame.f_globals.get("__name__") == "contextlib" and not hasattr(coroutine, "cr_frame"):
            # What `asynccontextmanager` awaits does not show its generator.
            coroutine = getattr(frame.f_locals.get("self"), "gen", None)
