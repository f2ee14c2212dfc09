"""The values of `ctx.uuid`, `ctx.random` and `ctx.now`, through a restore.

A restored role runs the code before its loop again, which must draw the values that it drew the first time. Every other
draw must continue from the checkpoint. The line that draws tells which of the two it is.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .loops import Site, Stop

_MAX_SITES = 64


class Draws:
    """Moves a generator, whose position `read` returns and `write` sets."""

    def __init__(self, read: Callable[[], Any], write: Callable[[Any], None]) -> None:
        self.read = read
        self._write = write
        self.positions: dict[Site, Any] = {}
        """Where each line began to draw, in the last round in which it did."""
        self._this_round: set[Site] = set()
        self._stop: Stop | None = None
        self._from_start = False
        self._continuation: list[Any] = []
        """Holds the position for new draws while the generator repeats old ones."""

    def restore(self, saved: Any, positions: dict[Site, Any], stop: Stop | None, from_start: bool) -> None:
        """With `from_start`, draws whose place is unknown are taken to precede the loop."""
        self.positions, self._stop, self._continuation = positions, stop, [saved]
        self._from_start = from_start
        if not from_start:
            self.catch_up()

    def prepare(self, site: Site) -> None:
        """Moves the generator for a draw from this line."""
        if self._stop is None and site in self._this_round:
            return
        from . import loops

        key, is_first = loops.portable(site), site not in self._this_round
        self._this_round.add(site)
        if self._stop is not None and (repeats := _is_repeated(site, self._stop)) is not None:
            if not repeats or key not in self.positions:
                self.catch_up()
            elif is_first:
                self._continuation = self._continuation or [self.read()]
                self._write(self.positions[key])
        elif self._stop is not None and is_first and not (self._from_start and self._is_next(key)):
            self.catch_up()
        if is_first and (key in self.positions or len(self.positions) < _MAX_SITES):
            self.positions[key] = self.read()

    def _is_next(self, key: Site) -> bool:
        """Whether the line drew at the generator's position, as one does that the role repeats in order."""
        return key in self.positions and self.positions[key] == self.read()

    def prepare_held(self, site: Site) -> None:
        """Like `prepare`, for a generator that the role keeps in a variable."""
        if self._stop is not None and _is_repeated(site, self._stop) is False:
            self.catch_up()

    def catch_up(self) -> None:
        """Continues with new values."""
        if self._continuation:
            self._write(self._continuation.pop())

    def settle(self) -> None:
        """The role is back at its checkpoint, or beyond it."""
        self.catch_up()
        self._stop = None

    def move_to(self, position: Any) -> None:
        """Like `settle`, at a known position."""
        self._continuation = [position]
        self.settle()

    def begin_round(self) -> None:
        """Notes a call of `ctx.checkpoint`."""
        self._this_round.clear()


class Readings:
    """What `ctx.now` last returned to each line, which a restored role gets again on its way back to its checkpoint."""

    def __init__(self, saved: Iterable[tuple[Site, int]] = ()) -> None:
        self.times = dict(saved)

    def read(self, site: Site, stop: Stop | None, now_ms: int) -> int:
        """`stop` is set while the role may not have reached its checkpoint."""
        from .loops import portable

        key = portable(site)
        if stop is not None and key in self.times and _is_repeated(site, stop):
            return self.times[key]
        if key in self.times or len(self.times) < _MAX_SITES:
            self.times[key] = now_ms
        return now_ms


def _is_repeated(site: Site, stop: Stop) -> bool | None:
    from .loops import Order, order

    place = order(site, stop)
    # After a checkpoint at the end of a round, the role may continue with the next round of an outer loop.
    return None if place is None else place is not Order.AFTER and (place is not Order.OUTER or stop.is_head)
