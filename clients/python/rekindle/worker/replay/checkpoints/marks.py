"""Finds the lines that a checkpoint names in the running code, which may have been edited since."""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

from .... import source_files
from . import outlines

Frame = tuple[str, str, int]
"""A file, a function and a line."""
Site = tuple[Frame, ...]
"""The app's frames that lead to a call, outermost first. In a checkpoint, their files have no directories."""


class Mark(NamedTuple):
    """What a checkpoint knows about a frame besides its line."""

    version: int
    statement: int
    outline: str


class Meeting(NamedTuple):
    """A function that a saved site and a running one both pass through."""

    saved_depth: int
    depth: int
    line: int
    """Where the saved frame now is."""


class Marks:
    """The marks of a restored checkpoint."""

    def __init__(self, saved: str = "", is_unchanged: bool = True) -> None:
        """`is_unchanged` is about the file of the role's function."""
        self._is_unchanged = is_unchanged
        texts, rows = json.loads(saved) if saved else ((), ())
        self._marks = {(file, name, line): Mark(version, at, texts[text]) for file, name, line, version, at, text in rows}
        self._files = {file for file, _, _ in self._marks}
        self._versions = {mark.version for mark in self._marks.values()}
        self._outlines: dict[str, set[str]] = {}
        for (_, name, _), mark in self._marks.items():
            self._outlines.setdefault(name, set()).add(mark.outline)

    def locate(self, saved: Frame, frame: Frame) -> int | None:
        """The line that a saved frame now has in the function of a running one. For the same statement, that one's."""
        file, name, line = frame
        mark = self._marks[saved]
        if mark.version == source_files.version(file):
            return saved[2] if saved[1] == name and (mark.outline or saved[0] == os.path.basename(file)) else None
        function = outlines.function_at(file, line)
        if function is None or not mark.outline:
            return None
        pairs = outlines.align(mark.outline, function.outline)
        if mark.statement not in pairs or (saved[1] != name and not _has_moved(saved[1], mark, file, function)):
            return None
        found = function.statements[pairs[mark.statement]].lineno
        return line if found == function.statements[function.index(line)].lineno else found

    def meet(self, saved: Site, site: Site) -> list[Meeting]:
        """Follows both sites until they part. An edit may have added or removed frames, such as those of a decorator."""
        meetings: list[Meeting] = []
        may_skip = self.has_changed(site)
        for saved_depth, frame in enumerate(saved):
            depths = range(meetings[-1].depth + 1 if meetings else 0, len(site))[: None if may_skip else 1]
            found = (Meeting(saved_depth, depth, line) for depth in depths if (line := self.locate(frame, site[depth])))
            if meeting := next(found, None):
                meetings.append(meeting)
            if have_parted(meetings, site) or not (meeting or may_skip):
                break
        return meetings

    def has_changed(self, site: Site) -> bool:
        """Whether the lines of the role's file, or of one that the site passes through, may have moved."""
        files = (file for file, name, _ in site if name in self._outlines or os.path.basename(file) in self._files)
        return not self._is_unchanged or any(source_files.version(file) not in self._versions for file in files)

    def is_edited(self, site: Site) -> bool:
        """Whether the site passes through a function with other statements than when the checkpoint was saved."""
        if not self._marks or not self.has_changed(site):
            return False
        return any(_mark(frame).outline not in self._outlines.get(frame[1], ()) for frame in site)

    def save(self, running: Iterable[Site], restored: Iterable[Site]) -> tuple[str, set[Site]]:
        """Returns the marks for the next checkpoint, and those of the `restored` sites whose lines are still valid."""
        marks = {saved: _mark(frame) for site in running for saved, frame in zip(portable(site), site, strict=True)}
        versions = {(file, mark.version) for (file, _, _), mark in marks.items()}
        files = {file for file, _ in versions}
        valid = {it for it, mark in self._marks.items() if it[0] not in files or (it[0], mark.version) in versions}
        kept = {site for site in restored if valid.issuperset(site)}
        marks = {frame: self._marks[frame] for site in kept for frame in site} | marks
        return _encode(tuple(sorted(marks.items()))), kept


@lru_cache(maxsize=4096)
def portable(site: Site) -> Site:
    """Leaves out the directories, which differ between hosts."""
    return tuple((os.path.basename(file), function, line) for file, function, line in site)


def have_parted(meetings: list[Meeting], site: Site) -> bool:
    """Whether the saved site is at another statement of a function that the running one passes through."""
    return bool(meetings) and meetings[-1].line != site[meetings[-1].depth][2]


def is_same(saved: Site, site: Site, meetings: list[Meeting]) -> bool:
    """Whether both end in the same statement, and reach it through the same ones as far as those still exist."""
    if not saved or not site:
        return saved == site
    return bool(meetings) and meetings[-1] == (len(saved) - 1, len(site) - 1, site[-1][2])


def _has_moved(name: str, mark: Mark, file: str, function: outlines.Function) -> bool:
    """Whether a statement of the function `name` is now in another: that has been extracted from it, or is its new name."""
    for other in outlines.functions(file):
        if other.node.name == name and mark.statement in outlines.align(mark.outline, other.outline):
            return False
    before, after = mark.outline.split(), function.outline.split()
    is_similar = 2 * len(outlines.align(mark.outline, function.outline)) > max(len(before), len(after))
    return is_similar or before[mark.statement] in after


def _mark(frame: Frame) -> Mark:
    return _mark_at(frame[0], frame[2], source_files.version(frame[0]))


@lru_cache(maxsize=4096)
def _mark_at(file: str, line: int, version: int) -> Mark:
    function = outlines.function_at(file, line)
    return Mark(version, function.index(line), function.outline) if function else Mark(version, 0, "")


@lru_cache(maxsize=256)
def _encode(marks: tuple[tuple[Frame, Mark], ...]) -> str:
    texts = sorted({mark.outline for _, mark in marks})
    rows = [(*frame, mark.version, mark.statement, texts.index(mark.outline)) for frame, mark in marks]
    return json.dumps([texts, rows], separators=(",", ":"))
