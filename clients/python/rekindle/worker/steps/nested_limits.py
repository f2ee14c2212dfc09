"""Refuses a step with a limit inside another step, where it is a plain call and would get no permit."""

from __future__ import annotations

import json

from ...errors import UsageError
from ..replay.run import RoleRun
from .call import Call

_MEMO = "limits/nested"
"""A role that release 0.8.0 or earlier has begun lacks it, and gets only a warning."""


def note_start(run: RoleRun) -> None:
    """Is called when a role starts."""
    if run.resources.settings.get("limits") and not run.progress.is_restored and run.recorded.is_repeated(run.progress):
        run.memos.put(_MEMO, "", lasting=True)


def check(outer: Call, step: str, limit: str) -> None:
    """Raises `UsageError` unless the outer step has a permit of that limit, or is a compensation, which never needs one."""
    if not outer.counts_for_limits or (outer.limit_field and json.loads(outer.limit_field.partition(":")[2])["name"] == limit):
        return
    problem = (
        f"step `{outer.name}` calls step `{step}`, whose limit `{limit}` cannot hold inside another step\n"
        f'hint: call `{step}` from the workflow, or give `{outer.name}` the option `limit="{limit}"`, so that it counts as one call'
    )
    if outer.run.memos.get(_MEMO) is not None:
        raise UsageError(problem)
    outer.run.loop.call_soon_threadsafe(outer.run.link.warn_once, problem)
