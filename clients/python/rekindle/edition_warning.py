"""Tells the author of an app that names no edition about the current one."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING
from weakref import WeakSet

if TYPE_CHECKING:
    from .app import App

_warned: WeakSet[App] = WeakSet()


def warning(app: App) -> str | None:
    """None if the app, or each of its workflows, names an edition."""
    parts = [*app.workflows.values(), *([app] if app.roles or not app.workflows else [])]
    if app.edition is not None or all(part.edition is not None for part in parts):
        return None
    return (
        f"app `{app.name}` names no edition, so it follows edition 1, in which a cancellation can skip a cleanup; "
        "write `edition=3` after reading the upgrade guide, or `edition=1` to keep its behaviour"
    )


def warn_once(app: App) -> None:
    """Logs the warning when a process first registers the app."""
    if app not in _warned and (text := warning(app)) is not None:
        _warned.add(app)
        logging.getLogger("rekindle").warning("%s", text)
