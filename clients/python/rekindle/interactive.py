"""Lets a notebook cell or the interactive interpreter declare a workflow or a schedule again."""

import itertools
import logging
import sys
from typing import Any


def allows_redefinition() -> bool:
    """Whether a second declaration replaces the first, as running an edited cell must."""
    return hasattr(sys, "ps1")


class CellSchedules:
    """Remembers which run of a cell declared each unnamed schedule of an app."""

    def __init__(self) -> None:
        self._runs: dict[str, int | None] = {}

    def make_room(self, schedules: list[dict[str, Any]], name: str | None, new: dict[str, Any]) -> str:
        """Removes the schedules that a new one replaces, and returns its name."""
        if name:
            schedules[:] = [it for it in schedules if it["name"] != name]
            self._runs.pop(name, None)
            return name
        run = _current_run()
        unnamed = [it for it in schedules if it["name"] in self._runs and it.get("workflow") == new.get("workflow")]
        equal = [it for it in unnamed if it == new | {"name": it["name"]}]
        replaced = [it for it in unnamed if it in equal or self._runs[it["name"]] != run]
        if replaced and not equal:
            message = "schedule %r replaces %s of an earlier cell; pass `name=` to have both"
            logging.getLogger("rekindle").warning(message, new["cron"], ", ".join(repr(it["cron"]) for it in replaced))
        schedules[:] = [it for it in schedules if it not in replaced]
        taken = {it["name"] for it in schedules}
        positions = (f"schedule-{number}" for number in itertools.count(len(schedules) + 1))
        names = itertools.chain((str(it["name"]) for it in equal + replaced), self._runs, positions)
        name = next(it for it in names if it not in taken)
        self._runs[name] = run
        return name


def _current_run() -> int | None:
    """The plain interpreter has no cells."""
    module = sys.modules.get("IPython")
    return getattr(module and module.get_ipython(), "execution_count", None)
