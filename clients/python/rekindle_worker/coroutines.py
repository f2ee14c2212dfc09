"""Runs the `async def` functions of a program, whose body a plain call does not execute.

The main thread keeps one event loop, so that a client that one handler opens can be used by the next. The loop runs only
while such a function does. `asyncio` is imported on first use, because it doubles the start-up time of a worker.
"""

import atexit
import functools
import inspect
import sys
import threading
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

from .errors import Misuse

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop, Task


def complete(result: Any, what: str) -> Any:
    """Returns the result of a call to the program's function `what`, after running it if it is a coroutine.

    Raises `Misuse` for a generator, and for a coroutine while an event loop is already running in this thread.
    """
    while isinstance(result, Coroutine):
        if loop_is_running():
            result.close()
            raise _nested(what)
        result = _run(result)
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise _generator(what)
    return result


def refuse_generator(function: object, what: str) -> None:
    """Raises `Misuse` if calling the function would only create a generator."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise _generator(what)


def check_runnable(function: object, what: str) -> None:
    """Raises `Misuse` if it is known before the call that `complete` would."""
    refuse_generator(function, what)
    if inspect.iscoroutinefunction(function) and loop_is_running():
        raise _nested(what)


def loop_is_running() -> bool:
    """Whether the caller runs inside a coroutine."""
    if "asyncio" not in sys.modules:
        return False
    try:
        sys.modules["asyncio"].get_running_loop()
    except RuntimeError:
        return False
    return True


def _generator(what: str) -> Misuse:
    return Misuse(f"{what} is a generator, so its body would never run; use `return` instead of `yield`")


def _nested(what: str) -> Misuse:
    return Misuse(
        f"{what} is a coroutine, which this blocking call cannot await inside a running event loop; "
        "make the calling function a plain `def`"
    )


def _run(coroutine: Coroutine[Any, Any, Any]) -> Any:
    import asyncio

    if threading.current_thread() is not threading.main_thread():
        return asyncio.run(coroutine)
    loop = _main_loop()
    task = loop.create_task(coroutine)
    try:
        return loop.run_until_complete(task)
    finally:
        # A stop signal interrupts the loop, not the task, whose `finally` blocks still have to run.
        _cancel(loop, {task})


@functools.cache
def _main_loop() -> "AbstractEventLoop":
    import asyncio

    loop = asyncio.new_event_loop()
    atexit.register(_close, loop)
    return loop


def _cancel(loop: "AbstractEventLoop", tasks: "set[Task[Any]]") -> None:
    import asyncio

    pending = [task for task in tasks if task.cancel()]
    if pending:
        loop.run_until_complete(asyncio.gather(*pending, return_exceptions=True))


def _close(loop: "AbstractEventLoop") -> None:
    import asyncio

    tasks = asyncio.all_tasks(loop)
    for task in tasks:
        print(f"warning: cancelling a task that no handler awaited: {task!r}", file=sys.stderr)
    _cancel(loop, tasks)
    loop.run_until_complete(loop.shutdown_asyncgens())
    loop.close()
