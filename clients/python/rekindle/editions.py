"""Reads what releases up to 0.8.0 stored for apps of editions 1 and 2: their journals, and the rules that their bundles ask for.

No other file of the SDK compares editions.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass, fields

_SWITCH = "_REKINDLE_JOURNAL_EDITION"
"""Lets the project's tests write journals of the earlier format."""


@dataclass(frozen=True, slots=True)
class Rules:
    """What a role does. The agent and the journal depend on these, so a released set never changes."""

    settles_calls: bool
    """A stop cancels the role's task once, and the next effect waits for the calls whose callers were cancelled."""
    fails_with_child: bool
    """An uncaught failure of a child fails the session, and does not restart the role."""
    records_timeouts: bool
    """The journal has the order between answers and the timeouts of asyncio."""
    signs_waits: bool
    """Waits and timers have signatures, so edited code has to return to them."""
    reads_whole_objects: bool
    """Signatures and the watch for changes see slots, private attributes of models and the contents of custom types."""
    checks_changes: bool
    """A change that a replay cannot repeat pauses the first run, and an operator can accept it."""
    recollects_values: bool
    """A compensation with recorded values also gets those that its record cannot hold."""
    guards_edits: bool
    """The role records its code, its enums and the types of its signals, and refuses edits that confuse them."""
    keeps_patch_answers: bool
    """The first answer of `ctx.patched` for a name holds for the rest of the role."""
    refuses_lossy_tables: bool
    """A table whose reading may lose data is an error."""


CURRENT = Rules(*[True] * len(fields(Rules)))
EARLIER = Rules(*[False] * len(fields(Rules)))
"""Of a journal without the memo of `worker.replay.upgrade`."""


def refusal(app: str, edition: int) -> str:
    """Why an app that asks for the earlier rules starts no new work."""
    return (
        f"app `{app}` sets `edition={edition}`, whose rules only the roles that have already started still follow\n"
        'hint: remove the option, after the steps under "From 0.8.0" in the upgrade guide, docs/guides/operating/upgrades.md'
    )


def held(stored: int | None) -> int | None:
    """The edition whose rules a role without the memo keeps to its end, given the option in its bundle."""
    return stored or {"1": 1, "2": 2}.get(os.environ.get(_SWITCH, ""))


def implied_on_change(edition: int | None) -> str:
    """The `on_change` of an app that declares none."""
    return "report" if edition == 1 else "pause"


def checks_readings(rules: Rules, edition: int | None) -> bool:
    """Whether a compensation that declares no reading has its captured values compared with the recorded ones."""
    return rules.recollects_values or edition == 2


def registered(of_app: int | None, of_workflows: Iterable[tuple[str, int | None]]) -> dict[str, int]:
    """What a worker tells its agent: the app's edition under the empty name, and each workflow's that differs."""
    own = held(of_app) or 3
    numbers = ((name, held(stored) or 3) for name, stored in of_workflows)
    return {"": own} | {name: number for name, number in numbers if number != own}
