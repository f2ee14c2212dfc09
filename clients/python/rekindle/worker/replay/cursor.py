"""Tracks whether a role is still replaying, which means that its code repeats what an earlier instance has done."""

from __future__ import annotations

from ..transport import Header

_ANSWERS = frozenset(("message", "result", "fired", "child", "signal"))
_REMEMBERED_FAILURES = 1024

Lines = dict[tuple[str, int], int]
"""How many records each line of source has logged."""

_before_failure: dict[tuple[str, str], Lines] = {}
"""What each role has logged between its last answer and an exception. Its restart runs that code again."""


class Cursor:
    """An instance's place in its replay."""

    def __init__(self, start: Header) -> None:
        trace = start.get("trace", {})
        self._start = start
        self._answers: int = trace.get("replayed", 0)
        self._waited = bool(trace.get("waited"))
        self.follows_wait = self._waited and "recovery" not in start
        """The last instance has handled every recorded answer, and has left its worker in good order."""
        self.has_past = self._waited or bool(start.get("replay"))
        self._is_copy = bool(start.get("replica") or trace.get("trial"))
        self.has_progressed = False
        self._repeated: Lines = {}
        self.is_replaying = False
        self.needs_frames = True
        """False while `note_frame` would change nothing: past the replay, and with nothing logged."""
        self.lines: Lines = {}
        """Since the last answer."""

    def begin(self) -> None:
        """Is called just before the role's function, so that `on_recovery` is not part of the replay."""
        self.is_replaying = self._is_copy or self._waited or self._answers > 0
        self.lines = {}
        self.needs_frames = True
        if "recovery" in self._start and self._start["recovery"].get("reason") == "exception":
            self._repeated = _before_failure.pop((self._start["seed"], self._start["role"]), {})

    def note_frame(self, kind: str) -> None:
        """Is called before the role's code sees a frame."""
        if kind in _ANSWERS and self._answers:
            self._answers -= 1
            self.is_replaying = self._is_copy or self._waited or self._answers > 0
        elif kind in _ANSWERS or kind == "run" or (kind == "cancel" and not self._answers):
            self._answers, self.is_replaying, self.has_progressed = 0, self._is_copy, True
            self.needs_frames = False
            if self.lines or self._repeated:
                self.lines, self._repeated = {}, {}

    def note_line(self, file: str, line: int) -> bool:
        """Counts a log record, and returns whether it is new."""
        if self.is_replaying:
            return False
        self.needs_frames = True
        count = self.lines[file, line] = self.lines.get((file, line), 0) + 1
        return count > self._repeated.get((file, line), 0)

    def note_failure(self, error: BaseException) -> bool:
        """Returns whether the exception that ends the role is new, and not the one that has caused this restart."""
        if self.lines:
            _before_failure[self._start["seed"], self._start["role"]] = self.lines
            if len(_before_failure) > _REMEMBERED_FAILURES:
                del _before_failure[next(iter(_before_failure))]
        cause = self._start.get("recovery", {}).get("cause", "")
        is_repeated = not self.has_progressed and f" raised {type(error).__name__}" in cause
        return not (self._is_copy or is_repeated or (self.is_replaying and self._start.get("stopping")))
