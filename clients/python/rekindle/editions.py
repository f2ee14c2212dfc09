"""Turns an edition into named rules. No other file of the SDK compares editions."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, fields
from typing import NamedTuple

from .errors import AppError
from .roles import Reading


class Defaults(NamedTuple):
    """For the options that an app does not set. None leaves the choice to a workflow's app, or to the cluster."""

    commit: str | None = None
    compensate_with: Reading | None = None
    on_change: str | None = None
    on_orphan: str | None = None


@dataclass(frozen=True, slots=True)
class Rules:
    """What a role does. The agent and the journal depend on these, so a released set never changes."""

    settles_calls: bool
    """A stop cancels the role's task once, and the next effect waits for the calls whose callers were cancelled."""
    skips_stopped_start: bool
    """A role whose session stops before its first run does not start."""
    fails_with_child: bool
    """An uncaught failure of a child fails the session, and does not restart the role."""
    logs_uncaught_errors: bool
    """A step's error is a warning, and an error only if it ends the role."""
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
"""Of editions 1 and 2, which differ only in their defaults."""

_SAFE_DEFAULTS = Defaults(commit="pipelined", compensate_with="recorded", on_change="pause", on_orphan="pause")


def check(edition: object) -> None:
    """Raises `AppError` unless the value is an edition or None."""
    if edition is not None and (type(edition) is not int or edition not in (1, 2, 3)):
        raise AppError(f"`edition` must be 1, 2 or 3, but is {edition!r}")


def defaults(edition: int | None) -> Defaults:
    """None is edition 1."""
    return _SAFE_DEFAULTS if edition in (2, 3) else Defaults()


def registered(of_app: int | None, of_workflows: Iterable[tuple[str, int | None]]) -> dict[str, int]:
    """What a worker tells its agent: the app's edition under the empty name, and each workflow's that differs."""
    own = of_app or 1
    return {"": own} | {name: number for name, number in of_workflows if number and number != own}


def rules(edition: int | None) -> Rules:
    """None is edition 1."""
    return CURRENT if edition == 3 else EARLIER
