"""Warns of the changes to a step's objects that a replay may not repeat, or may repeat wrongly."""

from __future__ import annotations

from typing import Any
from zlib import crc32

from ..values import holders, mutations
from .call import Call


def warn_of_changes(call: Call, watch: mutations.Watch | mutations.SmallWatch, changes: list[Any], is_shared: bool) -> None:
    """Follows an attempt. With `is_shared`, the role had other tasks meanwhile."""
    if is_shared and (names := watch.reassigned()):
        _warn_of_lost_assignment(call, "the `nonlocal` variable " + ", ".join(f"`{name}`" for name in names))
    elif is_shared and mutations.replaces_captured_scalar(changes):
        _warn_of_lost_assignment(call, "a number, string or flag in `self` or in a captured object")
    elif any(change.holder and change.items is None for change in changes):
        warn_of_skipped_change(call)
    elif not all(change.holder for change in changes):
        call.run.link.warn_once(
            f"{call.place}: an object that step `{call.name}` was given changed while the step ran; a replay "
            "skips the step, and stops if it cannot repeat the change; return the new value from the step instead"
        )


def warn_of_skipped_change(call: Call) -> None:
    """See the holders of `mutations`. The first run may have been that of a release which did not warn."""
    call.run.warn_of_replay(
        f"change/{crc32(call.name.encode(errors='replace')):x}",
        f"{call.place}: step `{call.name}` changed an object that holds a connection, and a replay does not repeat "
        "that change; if the role needs the new value, return it from the step, or tell the class's data from its "
        "connection with `@rekindle.connection_state`",
    )


def warn_of_restored_attributes(call: Call, watch: mutations.Watch | mutations.SmallWatch) -> None:
    """Precedes an attempt, whose code would take such attributes for the state of this process's connection."""
    for cls, names in holders.take_restored(watch.objects()):
        call.run.link.warn_once(
            f"{call.place}, `{cls}`: step `{call.name}` gets an object with a new connection, in which a replay has "
            f"restored {', '.join(f'`{name}`' for name in names)}; name the attributes that describe the connection in "
            f'`@rekindle.connection_state("{names[0]}")` on the class, or pass no name if all are data'
        )


def _warn_of_lost_assignment(call: Call, target: str) -> None:
    call.run.link.warn_once(
        f"{call.place}: {target} changed while step `{call.name}` ran beside other tasks; a replay does not repeat a "
        "step's assignment to it, so a restart or a wake-up loses the value; return it from the step instead"
    )
