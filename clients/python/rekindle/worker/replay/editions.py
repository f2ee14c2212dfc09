"""Decides which edition a role follows. One that has begun under an earlier edition changes at its next checkpoint."""

from __future__ import annotations

from .run import RoleRun

_MEMO = "edition/3"
"""The agent reads it too. Its value is the number of the role's earlier calls of `ctx.checkpoint`."""


def follow(run: RoleRun) -> None:
    """Is called when the role starts, and at each call of `ctx.checkpoint` until it is in edition 3."""
    calls = run.progress.checkpoint_calls
    if run.app_edition >= 3 and run.memos.get(_MEMO) is None and _may_change(run):
        run.memos.put(_MEMO, str(calls), lasting=True)
    since = run.memos.get(_MEMO)
    run.edition = 3 if run.link.has_stops and since is not None and calls >= int(since) else min(run.app_edition, 2)
    run.tasks.settles_calls = run.edition >= 3


def _may_change(run: RoleRun) -> bool:
    if not run.link.has_stops:
        run.link.warn_once("`edition=3` acts as edition 2 until all nodes and agents are upgraded")
        return False
    # A stop treats the role's children by the edition that the cluster has stored.
    is_quiet = not run.timers or all(timer.done() for timer in run.timers.values())
    return is_quiet and not (run.link.is_stopped or run.start.get("stopping")) and run.recorded.is_repeated(run.progress)
