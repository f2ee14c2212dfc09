"""Decides which rules a role follows. One that has begun under an earlier edition changes at its next checkpoint."""

from __future__ import annotations

from ... import editions
from .run import RoleRun

_MEMO = "edition/3"
"""The agent reads it too. Its value is the number of the role's earlier calls of `ctx.checkpoint`."""


def follow(run: RoleRun) -> None:
    """Is called when the role starts, and at each call of `ctx.checkpoint`."""
    if run.rules is editions.CURRENT:
        return
    calls = run.progress.checkpoint_calls
    if run.app_rules is editions.CURRENT and run.memos.get(_MEMO) is None and _may_change(run):
        run.memos.put(_MEMO, str(calls), lasting=True)
    since = run.memos.get(_MEMO)
    if run.link.has_stops and since is not None and calls >= int(since):
        adopt_current(run)


def adopt_current(run: RoleRun) -> None:
    """Also precedes a stop, which the agent sends only to a role with the current rules."""
    run.rules, run.tasks.settles_calls = editions.CURRENT, True


def _may_change(run: RoleRun) -> bool:
    if not run.link.has_stops:
        run.link.warn_once("`edition=3` acts as edition 2 until all nodes and agents are upgraded")
        return False
    # A stop treats the role's children by the edition that the cluster has stored.
    is_quiet = not run.timers or all(timer.done() for timer in run.timers.values())
    return is_quiet and not (run.link.is_stopped or run.start.get("stopping")) and run.recorded.is_repeated(run.progress)
