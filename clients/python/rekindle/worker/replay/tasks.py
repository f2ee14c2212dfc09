"""Makes the order of a role's tasks the same on replay.

asyncio keeps tasks in sets: in `wait`, `as_completed` and `TaskGroup`. A set is ordered by hashes, which by default are
memory addresses.
"""

from __future__ import annotations

import asyncio
import functools
import itertools
import sys
from collections.abc import Callable, Generator
from types import FunctionType
from typing import Any, NamedTuple

from ..transport import introspection
from ..transport.link import Link
from ..transport.losses import Losses, Result
from . import primitives
from .scope import current_run

_numbers = itertools.count()


class TimedWait(NamedTuple):
    """A task's `asyncio.sleep`, or its wait inside a timeout. With `is_handling`, the task was handling an exception."""

    wait: introspection.Wait
    is_sleep: bool
    is_handling: bool


class RoleTask(asyncio.Task[Any]):
    """A task whose hash depends only on the role's position when it created the task.

    Apps set attributes on their tasks, so those that are added here have a prefix.
    """

    was_cancelled = False
    has_effects = False
    """It has asked for a step or a child."""
    is_cleanup = False
    """It exists only to be shielded, unlike a wait that a loop keeps open."""
    is_handling = False
    """It made its last call while it handled an exception, or works for a task that did."""
    was_made_by_handler = False
    creator: RoleTask | None = None
    on_cancel: Callable[[], None] | None = None
    on_discard: Callable[[], None] | None = None
    """Is called if it is cancelled after its end, which `gather` does when it drops the results of its branches."""
    is_wrapped = False
    """A tracer has put its own coroutine around the call that `on_discard` abandons."""
    rekindle_cancelled_in: introspection.Wait | None = None
    rekindle_timed_wait: TimedWait | None = None
    """Its latest since a cancellation."""
    _is_shielded = False
    _callbacks_left = 0

    def __init__(self, coroutine: Any, hash: int, **options: Any) -> None:
        self._hash = hash
        self.number = next(_numbers)
        """Orders the tasks by their creation."""
        self.rekindle_result = Result()
        super().__init__(coroutine, **options)

    def __hash__(self) -> int:
        return self._hash

    def __await__(self) -> Generator[Any, None, Any]:
        if self.done():
            self.rekindle_result.keys.clear()
        return super().__await__()

    def result(self) -> Any:
        """asyncio calls it for each waiter that gets the result."""
        if self.done():
            self.rekindle_result.keys.clear()
        return super().result()

    def cancel(self, msg: Any = None) -> bool:
        """Python 3.10 has no `cancelling`, so the task keeps its own record."""
        self.was_cancelled = True
        self.rekindle_cancelled_in = None if self.done() else introspection.wait_of(self)
        if self.on_cancel is not None:
            self.on_cancel()
        discard, self.on_discard = self.on_discard, None
        run = current_run.get()
        if discard is not None and (run is None or run.may_discard(self.is_wrapped)):
            self.rekindle_result.keys.clear()
            discard()
        elif (self.rekindle_result.is_owed or not self.done()) and run is not None and run.link.losses is not None:
            run.link.losses.note_ended_block(self.rekindle_result.keys)
        return super().cancel(msg)

    # Libraries look for this method to tell whether asyncio has it.
    if hasattr(asyncio.Task, "uncancel"):

        def uncancel(self) -> int:
            """A timeout takes its cancellation back, so the task is no longer about to end."""
            if (run := current_run.get()) is not None:
                run.tasks.notify()
            return super().uncancel()

    def add_done_callback(self, fn: Callable[[Any], object], /, **options: Any) -> None:
        """`asyncio.shield` leaves no other trace, and removes this one when its caller is cancelled."""
        maker = introspection.maker_of(fn)
        self._callbacks_left += 1
        self.rekindle_result.is_followed |= self._callbacks_left > 1
        self.rekindle_result.is_owed |= maker in ("gather", "shield")
        self.rekindle_result.has_block_failed = introspection.failure_of_block(fn, maker) or self.rekindle_result.has_block_failed
        if maker == "shield":
            self._is_shielded = True
            self.is_cleanup |= introspection.is_made_by_shield(self)
        super().add_done_callback(fn, **options)

    def remove_done_callback(self, fn: Callable[[Any], object], /) -> int:
        """`asyncio.wait` does this when it returns. It leaves a task only if no group or callback of the app still follows that."""
        self._callbacks_left -= (removed := super().remove_done_callback(fn))
        self.rekindle_result.is_owed = not self.done() and (self.rekindle_result.is_owed or self._callbacks_left == 1)
        return removed

    @property
    def is_protected(self) -> bool:
        """Whether it is shielded, or works for a running task that is."""
        task: RoleTask | None = self
        while task is not None and not task.done():
            if task._is_shielded:
                return True
            task = task.creator
        return False


class Tasks:
    """The tasks that a role's code has created, and the races between them."""

    def __init__(self, link: Link) -> None:
        self.running: set[RoleTask] = set()
        self.is_concurrent = False
        """Several requests may be pending, even if the role has only one task."""
        self.is_unordered = False
        """A replay may make its calls in another order, as it does if a task's exception does not recur."""
        self.has_hash_order = False
        """The role uses sets, and their order in this process is random."""
        self.awaits_foreign_futures = False
        """It has passed `asyncio.as_completed` a future that is not a task, and that a thread may resolve."""
        self.framework_waits = 0
        """Requests that an agent framework waits for. Its other tasks then wait for those, in ways that are opaque."""
        self.has_set_timer = False
        """A timer of asyncio may be due when an answer arrives, and then fires first."""
        self.woken_by_timer: str | None = None
        """Where the timer of asyncio was set that has run the role's code since the last answer."""
        self.record_timer: Callable[[str, bool], None] | None = None
        """Records that such a timer has cancelled a call. Is set while the role's function runs."""
        self.settles_calls = False
        """The role's next effect waits for its abandoned calls; see `Rules.settles_calls`."""
        self.has_new_cancellation = False
        """A cancelled task may not have run since, so its step may not know that it is abandoned."""
        self.are_ending = False
        """The role's function has ended, or a stop has reached it."""
        self._on_call: Callable[[], None] | None = None
        self._link = link
        self._changed: introspection.Answer | None = None

    def adopt(self, task: RoleTask) -> None:
        """Tracks a task that the role's code created."""
        if not self._link.is_gone:
            self.is_concurrent = True
            self._link.hold_effects()
            self._link.losses = self._link.losses or Losses()
            self.running.add(task)
            task.on_cancel = self._on_task_cancelled
            task.add_done_callback(self._on_task_done)

    def note_effect(self) -> bool:
        """Notes that the current task asks for a step or a child. Returns whether a stop leaves that task alone."""
        task = asyncio.current_task() if self.running else None
        if not isinstance(task, RoleTask):
            return False
        task.has_effects = True
        return task.is_protected

    def note_result(self, key: str, discard: Callable[[], None], is_reversible: bool = False) -> None:
        """Notes that the calling method of `ctx` returns a success, which a cancelled `gather` may yet drop."""
        task = asyncio.current_task()
        if self.settles_calls and isinstance(task, RoleTask) and introspection.is_bare_branch(task):
            task.on_discard, task.is_wrapped = discard, introspection.is_wrapped(task)
            task.rekindle_result.is_bare = True
        if self._link.losses is not None:
            self._link.losses.successes[key] = self._link.last_request
            self._link.losses.arrivals.append((self._link.last_request, key))
            if is_reversible:
                self._link.losses.reversible.add(key)
        while isinstance(task, RoleTask):
            task.rekindle_result.keys.append(key)
            task = task.creator

    def note_cancelled_call(self) -> None:
        """Notes that a task has stopped waiting for an answer."""
        self.is_concurrent = True
        place, self.woken_by_timer = self.woken_by_timer, None
        if place is not None and self.record_timer is not None and not self._link.is_closed:
            self.record_timer(place, True)

    def note_timed_wait(self, is_sleep: bool) -> None:
        """Precedes a sleep or a timeout of asyncio."""
        task = asyncio.current_task() if self.running else None
        if isinstance(task, RoleTask) and task.rekindle_cancelled_in is not None:
            is_handling = task.was_made_by_handler or sys.exc_info()[1] is not None
            task.get_loop().call_soon(self._note_waiting, task, is_sleep, is_handling)

    def _note_waiting(self, task: RoleTask, is_sleep: bool, is_handling: bool) -> None:
        if introspection.is_suspended(task):
            task.rekindle_timed_wait = TimedWait(introspection.wait_of(task), is_sleep, is_handling)
            if self._on_call is not None:
                self._on_call()

    def are_blocked(self, main: asyncio.Task[Any]) -> bool:
        """Whether they and `main` all wait for the agent, directly or through each other."""
        if self.framework_waits:
            return all(map(introspection.is_suspended, (main, *self.running)))
        return all(introspection.waits_for_agent(task, self.running, self._owns) for task in (main, *self.running))

    def waits_for_process(self, task: asyncio.Task[Any]) -> bool:
        """Whether it next continues after a thread, a timer of asyncio or I/O, whose timing a replay does not repeat."""
        has_waited = introspection.awaited_by(task) is not None
        return has_waited and not introspection.is_woken_by_agent(task, self.running, self._owns)

    def count_threads(self) -> int | None:
        """The number of those that wait for a thread. None if the role has had only its own task."""
        return sum(map(introspection.waits_for_thread, self.running)) if self.is_concurrent else None

    def _owns(self, primitive: object) -> bool:
        """Whether only these tasks can release a lock or queue."""
        return getattr(primitive, primitives.OWNER, None) == self._link.id and not self.awaits_foreign_futures

    def notify(self) -> None:
        """Wakes the main task if it waits for steps, timers, tasks or `cancel`."""
        if self._changed is not None and not self._changed.done():
            self._changed.set_result(None)

    def _on_task_cancelled(self) -> None:
        if self.settles_calls and not (self._link.is_closed or self._link.is_aborted):
            self.has_new_cancellation = True
            self._link.hold_effects().note_cancellation(self._link.last_request)
            self._link.on_request = self._note_request

    def watch_calls(self, on_call: Callable[[], None] | None) -> None:
        """Keeps `is_handling` up to date from now on. `on_call` follows each call of a task."""
        self._link.on_request, self._on_call = self._note_request, on_call

    def _note_request(self) -> None:
        """A task that makes a call outside its handlers has survived its cancellation, so the role's end cancels it again."""
        task = asyncio.current_task() if self.running else None
        if not isinstance(task, RoleTask):
            return
        is_in_handler = sys.exc_info()[1] is not None
        task.is_handling = is_in_handler or task.was_made_by_handler
        if self.settles_calls and not (self.are_ending or is_in_handler):
            task.was_cancelled = False
        if self._on_call is not None:
            task.get_loop().call_soon(self._on_call)

    def _on_task_done(self, task: RoleTask) -> None:
        self.running.discard(task)
        task.creator = task.on_cancel = task.rekindle_cancelled_in = task.rekindle_timed_wait = None
        if self._link.is_aborted and not task.cancelled():
            task.exception()
        if not self._link.is_closed and (losses := self._link.losses) is not None:
            if introspection.has_raised(task):
                self.is_unordered = True
                self._link.hold_effects().note_failure()
                losses.note_ended_block(losses.successes)
            elif (result := task.rekindle_result).keys:
                result.has_value = not task.cancelled() and asyncio.Task.result(task) is not None
                if result.has_value or result.has_block_failed:
                    losses.results.append(result)
        if not self._link.is_gone:
            self._link.note_activity()
            self.notify()

    async def change(self) -> None:
        """Waits for `notify`."""
        self._changed = introspection.Answer()
        await self._changed


def create(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
    """The task factory of a host's loop."""
    run = current_run.get()
    if run is None:
        return asyncio.Task(coroutine, loop=loop, **options)
    task = RoleTask(coroutine, run.progress.task_hash(), loop=loop, **options)
    if isinstance(creator := asyncio.current_task(loop), RoleTask):
        task.creator = creator
        task.is_handling = task.was_made_by_handler = creator.was_made_by_handler or sys.exc_info()[1] is not None
    run.tasks.adopt(task)
    return task


@functools.cache
def order_completions() -> None:
    """Changes `asyncio.as_completed` in place, because the app may have imported it by name. Code outside roles is not affected."""
    function: Any = asyncio.tasks.as_completed
    original = FunctionType(function.__code__, function.__globals__)
    function.__kwdefaults__ = {"timeout": None, "_to": lambda fs, timeout: original(_in_order(fs), timeout=timeout)}
    function.__code__ = _as_completed.__code__


def _as_completed(fs: Any, *, timeout: Any = None, _to: Any = None) -> Any:
    """Its code runs with the globals of asyncio."""
    return _to(fs, timeout)


def _in_order(awaitables: Any) -> Any:
    """Starts the coroutines that a role passes to `asyncio.as_completed` in the given order.

    asyncio starts them in the order of their addresses, so steps with one key would swap results on replay.
    """
    run = current_run.get()
    if run is None or asyncio.isfuture(awaitables) or asyncio.iscoroutine(awaitables):
        return awaitables
    futures = [asyncio.ensure_future(awaitable) for awaitable in dict.fromkeys(awaitables)]
    run.tasks.awaits_foreign_futures |= not all(isinstance(future, RoleTask) for future in futures)
    for task in (it for it in futures if isinstance(it, RoleTask)):
        task.rekindle_result.is_owed = True
    return futures
