"""Records which of a role's deadlines had already passed when it set them.

asyncio sets no timer for those, so `firings` never sees them. A replay is faster than the first run, and would find time left.
"""

from __future__ import annotations

from collections.abc import Callable

from .checkpoints.progress import BEFORE_CHECKPOINT, Progress
from .memos import Memos

_PASSED = "deadline/"
_SINCE = "deadlines"
"""The key of the logical time of the first recorded deadline. An older SDK may have written the journal before that."""
# The agent limits the size of a role's memos. A further deadline expires through a timer, which is recorded too.
_MAX_PASSED = 500


class Deadlines:
    """Those of one instance. `code` identifies the app's code, and `is_live` tells whether the replay is over."""

    def __init__(self, progress: Progress, memos: Memos, code: int, is_live: Callable[[], bool]) -> None:
        self._progress, self._memos, self._code, self._is_live = progress, memos, str(code), is_live
        self._place = [*BEFORE_CHECKPOINT, 0]
        self._unmatched = memos.with_prefix(_PASSED)
        """The passed deadlines that the replay has yet to meet, each with the code that set it."""
        self._room = _MAX_PASSED - len(self._unmatched)

    def has_passed(self, now_ms: int, by_clock: bool) -> bool:
        """Decides for the role's next deadline. Memos outlive a rewind, so the role's logical clock tells its runs apart."""
        if (position := self._progress.position()) == BEFORE_CHECKPOINT:
            return by_clock
        self._place = [*position, self._place[2] + 1 if tuple(self._place[:2]) == position else 0]
        prefix = f"{_PASSED}{now_ms}/"
        if self._unmatched.pop(key := f"{prefix}{self._place}", None) is not None:
            return True
        if not self._is_live():
            # An edit may have moved a passed deadline, but not to another logical time.
            moved = (it for it, code in self._unmatched.items() if code != self._code and it.startswith(prefix))
            since = self._memos.get(_SINCE)
            return by_clock and (since is None or now_ms < int(since) or self._unmatched.pop(next(moved, ""), None) is not None)
        self._memos.put(_SINCE, str(now_ms), lasting=True)
        if not by_clock or self._room <= 0:
            return False
        self._room -= 1
        self._memos.put(key, self._code)
        return True
