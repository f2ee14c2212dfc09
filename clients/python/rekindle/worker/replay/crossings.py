"""Makes a replay keep the order between an agent's answer and an asyncio timer that cancelled a call while the answer was on its way.

The journal then has the answer before the timer's marker, although the role saw it later. A memo corrects that order.
"""

from __future__ import annotations

from .checkpoints.progress import Progress
from .memos import Memos

_PREFIX = "crossing/"


class Crossings:
    """Each memo has the number of markers that precede the answer at one place."""

    __slots__ = ("_answers", "_has_memos", "_markers", "_memos", "_place", "_progress", "_round", "_timeouts")

    def __init__(self, progress: Progress, memos: Memos) -> None:
        self._has_memos = bool(memos.with_prefix(_PREFIX))
        self._progress = progress
        self._memos = memos
        self._round = (0, 0)
        self._answers = 0
        self._markers: list[int] = []
        """The requests of those since the last answer."""
        self._place = ""
        """That of the first of these."""
        self._timeouts = ("", 0)

    def name_timeout(self) -> str:
        """Returns a name for a timeout of asyncio that begins to cover steps here."""
        self._follow_round()
        place = f"timeout/{self._round[0]}.{self._round[1]}/{self._answers}"
        self._timeouts = place, self._timeouts[1] + 1 if self._timeouts[0] == place else 1
        return f"{place}/{self._timeouts[1]}"

    def note_marker(self, request: int) -> None:
        """Notes that a timer has cancelled a call."""
        self._place = self._current_place()
        self._markers.append(request)

    def note_answer(self, request: int, is_new: bool) -> None:
        """Is called before the role sees an answer."""
        if is_new and (self._markers or self._has_memos):
            crossed = 0 if request in self._markers else len(self._markers)
            recorded, next_key = self._look_up()
            if crossed != recorded:
                self._memos.put(next_key, str(crossed))
        self._markers.clear()
        self._follow_round()
        self._answers += 1

    def awaits_marker(self) -> bool:
        """Whether a timer came before the next recorded answer, and has not fired again."""
        return self._has_memos and len(self._markers) < self._look_up()[0]

    def _look_up(self) -> tuple[int, str]:
        """The place's value, and the key for its next one. Memos never change, but a rollback repeats a place."""
        place, version, value = self._current_place(), 0, "0"
        while (known := self._memos.get(key := f"{place}/{version}")) is not None:
            version, value = version + 1, known
        return int(value), key

    def _current_place(self) -> str:
        self._follow_round()
        return self._place if self._markers else f"{_PREFIX}{self._round[0]}.{self._round[1]}/{self._answers}"

    def _follow_round(self) -> None:
        """A replay skips the answers before its checkpoint, and those of the rounds that the runtime has ended."""
        if (round := (self._progress.checkpoint_calls, self._progress.taken)) != self._round:
            self._round, self._answers = round, 0
