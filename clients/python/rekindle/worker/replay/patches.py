"""Decides whether `ctx.patched` takes the new or the old branch of changed code, from what the agent says the role has already recorded.

The call sends no request and does not yield, so adding or removing it leaves the order of a role's tasks as it is.
"""

from __future__ import annotations

from collections.abc import Callable

from ..transport import Header
from .checkpoints.progress import Progress
from .lineage import ANSWERS, reaches
from .memos import Memos

_REFUSED = "unpatched/"
_INHERITED = "unpatched"
"""The role has been restored from a checkpoint of other code."""


class Recorded:
    """Counts down what the instance has to repeat."""

    __slots__ = ("_keys", "_peer", "_sends", "answers", "is_replaying", "outputs", "postponed")

    def __init__(self, matching: Header) -> None:
        recorded = matching.get("recorded", {})
        self.is_replaying = bool(recorded)
        """The agent may be waiting to learn that the instance is blocked."""
        self.answers: int = recorded.get("answers", 0)
        self.outputs: int = recorded.get("outputs", 0)
        self.postponed: dict[str, Callable[[], None]] = {}
        """Are called when the replay is over."""
        self._peer: str = recorded.get("peer", "")
        self._sends: int = recorded.get("sends", 0)
        self._keys: list[str] = recorded.get("keys", [])

    def note_frame(self, kind: str) -> None:
        """Counts a frame that the role is about to see."""
        if kind in ANSWERS and self.answers:
            self.answers -= 1
        elif kind in ANSWERS or kind == "run":
            self.answers = self.outputs = self._sends = 0
            self.is_replaying = False
            self.run_postponed()

    def run_postponed(self) -> None:
        """Is also called when the role ends."""
        while self.postponed:
            self.postponed.popitem()[1]()

    def note_send(self, to: str) -> None:
        """Counts a send."""
        self._sends -= reaches(to, self._peer)

    def note_cancel(self) -> None:
        """The role's cleanup does not return to the requests that were open."""
        self._keys = []

    def may_await(self, name: str) -> bool:
        """Whether a request of this name may be among those that are still to be repeated."""
        return self.answers > 0 or any(f"/{name}/" in key for key in self._keys)

    def awaits(self, name: str, progress: Progress) -> bool:
        """Whether the role has yet to repeat a request of this name that was open."""
        return any(f"/{name}/" in key and not progress.has_passed(key) for key in self._keys)

    @property
    def has_passed_events(self) -> bool:
        """Whether at most open requests remain."""
        return self.answers <= 0 and self.outputs <= 0 and self._sends <= 0

    def is_repeated(self, progress: Progress) -> bool:
        """Whether the role has made every recorded request again."""
        return self.has_passed_events and all(map(progress.has_passed, self._keys))


def is_patched(name: str, progress: Progress, recorded: Recorded, memos: Memos, is_final: bool) -> bool:
    """Records the place of the first call that returns True. With `is_final`, an answer of False is recorded too."""
    if name not in progress.patches:
        place, key = progress.count_patch(name), f"patch/{name}"
        if (marker := memos.get(key)) is not None:
            if place < tuple(map(int, marker.split("/"))):
                return False
        elif is_final and (memos.get(_REFUSED + name) is not None or memos.get(_INHERITED) is not None):
            return False
        elif recorded.is_repeated(progress):
            memos.put(key, "/".join(map(str, place)), lasting=True)
        else:
            if is_final:
                memos.put(_REFUSED + name, "", lasting=True)
            return False
        progress.patches = (*progress.patches, name)
    return True


def note_restore(progress: Progress, memos: Memos) -> None:
    """Other code may have passed the place of a patch before it saved the checkpoint, and no replay will show that."""
    if progress.code and (progress.saved_by != progress.code or not progress.is_source_unchanged):
        memos.put(_INHERITED, "", lasting=True)
