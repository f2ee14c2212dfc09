"""Decides which journal format a role follows. A journal from release 0.8.0 or earlier changes at its next checkpoint.
"""

from __future__ import annotations

from ... import editions
from .run import RoleRun

_MEMO = "edition/3"
"""The agent reads it too. Its value is the number of the role's earlier calls of `ctx.checkpoint`."""
_SETTINGS_COUNT = "+"
"""Precedes that number since release 0.10.0."""
_REFUSED = "refused-bundle"
"""The role has never begun, although this is not its first instance."""


def follow(run: RoleRun) -> None:
    """Is called when the role starts, and at each call of `ctx.checkpoint`."""
    if run.rules is editions.CURRENT:
        return
    calls = run.progress.checkpoint_calls
    if run.held_edition is None and run.memos.get(_MEMO) is None and _may_change(run):
        run.memos.put(_MEMO, f"{_SETTINGS_COUNT}{calls}", lasting=True)
    since = run.memos.get(_MEMO)
    if since is not None and calls >= int(since):
        adopt_current(run)


def compares_settings(run: RoleRun) -> bool:
    """Whether the role's requests have the second version of their digest. A role that an earlier release has begun keeps the first."""
    return (run.memos.get(_MEMO) or "").startswith(_SETTINGS_COUNT)


def refuse_new_role(run: RoleRun, app: str, edition: int, is_first_run: bool) -> bool:
    """Pauses a role that a stored bundle would begin under the earlier rules. Returns True if its session is stopping instead."""
    if not is_first_run and run.memos.get(_REFUSED) is None:
        return False
    if run.start.get("stopping"):
        return True
    run.memos.put(_REFUSED, "", lasting=True)
    run.link.stop_replay(editions.refusal(app, edition))


def adopt_current(run: RoleRun) -> None:
    """Also precedes a stop, which the agent sends only to a role with the current rules."""
    run.rules, run.tasks.settles_calls = editions.CURRENT, True


def _may_change(run: RoleRun) -> bool:
    # A stop treats the role's children by the rules that the cluster has stored.
    is_quiet = not run.timers or all(timer.done() for timer in run.timers.values())
    return is_quiet and not (run.link.is_stopped or run.start.get("stopping")) and run.recorded.is_repeated(run.progress)
