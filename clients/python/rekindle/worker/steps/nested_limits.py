"""Refuses a step with a limit inside another step, where it is a plain call and would get no permit."""

from __future__ import annotations

import functools
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any

from ... import permits
from ...errors import UsageError
from ..replay.run import RoleRun
from . import current_attempt
from .call import Call

_MEMO = "limits/nested"
"""A role that release 0.8.0 or earlier has begun lacks it, and gets only a warning."""

_submitter: ContextVar[Call | None] = ContextVar("rekindle_submitter", default=None)
"""In a thread pool's task, the step that has submitted it. Such a thread does not inherit the step's context."""


def note_start(run: RoleRun) -> None:
    """Is called when a role starts."""
    if not run.resources.settings.get("limits"):
        return
    _follow_thread_pools()
    if not run.progress.is_restored and run.recorded.is_repeated(run.progress):
        run.memos.put(_MEMO, "", lasting=True)


def _outer_call() -> Call | None:
    attempt = current_attempt.get()
    return _submitter.get() if attempt is None else attempt.call


@functools.cache
def _follow_thread_pools() -> None:
    original: Callable[..., Future[Any]] = ThreadPoolExecutor.submit

    def run_for(outer: Call, task: Callable[[], Any]) -> Any:
        token = _submitter.set(outer)
        try:
            return task()
        finally:
            _submitter.reset(token)

    @functools.wraps(original)
    def submit(pool: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        if (outer := _outer_call()) is None:
            return original(pool, function, *args, **kwargs)
        return original(pool, run_for, outer, functools.partial(function, *args, **kwargs))

    ThreadPoolExecutor.submit = submit  # type: ignore[method-assign,assignment]


def check(step: str, limits: list[str]) -> None:
    """Raises `UsageError` inside a step, unless that has a permit of each limit, or is a compensation, which never needs one."""
    outer = _outer_call()
    if outer is None or not outer.counts_for_limits:
        return
    held = permits.names_in(outer.limit_field)
    missing = [limit for limit in limits if limit not in held]
    if not missing:
        return
    remedy = f'give `{outer.name}` the option `limit="{missing[0]}"`'
    if held or len(missing) > 1:
        remedy = f"add {' and '.join(f'`{limit}`' for limit in missing)} to the `limit` list of `{outer.name}`"
    problem = (
        f"step `{outer.name}` calls step `{step}`, whose limit `{missing[0]}` cannot hold inside another step\n"
        f"hint: call `{step}` from the workflow, or {remedy}, so that it counts as one call"
    )
    if outer.run.memos.get(_MEMO) is not None:
        raise UsageError(problem)
    outer.run.loop.call_soon_threadsafe(outer.run.link.warn_once, problem)
