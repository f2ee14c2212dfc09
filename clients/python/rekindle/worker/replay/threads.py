"""Records how many of a role's tasks waited for a thread when its timers fired, so that a replay lets the same number of threads end first.

A replay fires timers at once. A task that polls a thread would find it still running, although it had ended in the first run.
"""

from __future__ import annotations

from collections.abc import Callable

from .memos import Memos

_PREFIX = "threads/"
_UNKNOWN = ""
# The agent limits the size of a role's memos.
_MAX_CHANGES = 200


class ThreadCounts:
    """Those of one instance. A memo holds each change of the count. Memos outlive a rewind, so their keys have the logical time."""

    def __init__(self, count: Callable[[], int | None], memos: Memos, now_ms: Callable[[], int]) -> None:
        self._count_now, self._memos, self._now_ms = count, memos, now_ms
        self._count = _UNKNOWN
        self._room = _MAX_CHANGES - len(memos.with_prefix(_PREFIX))

    def record(self, timer: tuple[int, ...]) -> None:
        """Precedes a new firing, which begins with `timer`."""
        threads = self._count_now()
        count = _UNKNOWN if threads is None or self._room <= 1 else str(threads)
        if count != self._count:
            self._count, self._room = count, self._room - 1
            self._memos.put(self._key(timer), count)

    def has_more_than_recorded(self, timer: tuple[int, ...]) -> bool:
        """Precedes a replayed firing."""
        if (count := self._memos.get(self._key(timer))) is not None:
            self._count = count
        return self._count != _UNKNOWN and (self._count_now() or 0) > int(self._count)

    def _key(self, timer: tuple[int, ...]) -> str:
        return f"{_PREFIX}{self._now_ms()}/{'.'.join(map(str, timer))}"
