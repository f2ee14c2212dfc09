"""Finds the lines of a checkpoint that release 0.4 or earlier saved, which has their numbers and no marks.

In an edited file, a line is found if its function has as many statements of its kind as the checkpoint names.
"""

from __future__ import annotations

import os
from typing import Any

from ..replay.checkpoints import outlines
from ..replay.checkpoints.marks import Frame, Marks


class NumberedLines(Marks):
    """Stands for the marks of such a checkpoint."""

    def __init__(self, record: dict[str, Any], is_unchanged: bool, source: str) -> None:
        """`is_unchanged` is about `source`, the file of the role's function."""
        super().__init__("", is_unchanged)
        self._source = source
        uuids, randoms = record["positions"]
        entries = {"checkpoint": [record["stop"]], "uuid": uuids, "random": randoms, "now": record.get("times", ())}
        self._callers: dict[str, set[Frame]] = {}
        for member, its in entries.items():
            for site, *_ in its:
                for frame, callee in zip(site, [*(inner[1] for inner in site[1:]), member], strict=False):
                    self._callers.setdefault(member if callee.startswith("<") else callee, set()).add(frame)

    def locate(self, saved: Frame, frame: Frame) -> int | None:
        """See `Marks.locate`."""
        file, name, line = frame
        if saved[1] != name:
            return None
        as_saved = saved[2] if self._is_unchanged and saved[0] == os.path.basename(file) else None
        function = outlines.function_at(file, line)
        if function is None or (self._is_unchanged and file == self._source):
            return as_saved
        for callee in (callee for callee, callers in self._callers.items() if saved in callers):
            before = sorted(caller[2] for caller in self._callers[callee] if caller[:2] == saved[:2])
            nodes = (node for statement in function.statements for node in outlines.expressions(statement))
            after = sorted({getattr(node, "end_lineno", 0) for node in nodes if outlines.name_of(node) == callee})
            if len(before) == len(after):
                return int(after[before.index(saved[2])])
            if set(before) <= set(after):
                return saved[2]
        return as_saved
