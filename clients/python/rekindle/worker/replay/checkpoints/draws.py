"""Gives a role that resumes from a checkpoint the UUIDs, random numbers and times that it got before its loop.

A restored role runs the code before its loop again, which must draw the values that it drew the first time. Every other
draw must continue from the checkpoint. The statement that draws tells which of the two it is.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .marks import Site
    from .route import Route

_MAX_SITES = 64
_MAX_VALUES = 32


class Records:
    """A value for each site. A running site takes over what the restored checkpoint has for its statement."""

    def __init__(self, restored: Iterable[tuple[Site, Any]] = (), route: Route | None = None) -> None:
        self.running: dict[Site, Any] = {}
        self.restored = dict(restored)
        self._route = route
        self._origins: dict[Site, Site] = {}

    def is_repeated(self, site: Site) -> bool | None:
        """Whether a restored role reaches the site on its way back to its checkpoint. None if that is unknown."""
        assert self._route is not None
        self.take_over(site)
        return self._route.is_repeated(site, self._origins.get(site))

    def take_over(self, site: Site, rewritten: bool = False) -> None:
        """With `rewritten`, the site may also replace a statement before the checkpoint that no longer exists."""
        if self._route is not None and self.restored and site not in self.running:
            find = self._route.find_removed if rewritten else self._route.find
            if (saved := find(self.restored, site)) is not None:
                self.running[site] = self.restored.pop(saved)
                self._origins[site] = saved

    def put(self, site: Site, value: Any) -> None:
        """Sets a site's value."""
        if self.restored:
            self.take_over(site)
        if site in self.running or len(self.running) + len(self.restored) < _MAX_SITES:
            self.running[site] = value

    def save(self, kept: set[Site]) -> list[tuple[Site, Any]]:
        """Returns the entries of a checkpoint. The copies of a role save the same ones, whether restored or not."""
        from .marks import portable

        entries = {site: value for site, value in self.restored.items() if site in kept}
        return sorted((entries | {portable(site): value for site, value in self.running.items()}).items())


class Draws:
    """Moves a generator, whose position `read` returns and `write` sets. `branch` moves it to the nth unused sequence."""

    def __init__(self, read: Callable[[], Any], write: Callable[[Any], None], branch: Callable[[int], None]) -> None:
        self.read = read
        self._write = write
        self._branch = branch
        self.records = Records()
        """Where each line began to draw, in the last round in which it did, and how often it drew."""
        self._this_round: set[Site] = set()
        self._route: Route | None = None
        self._from_start = False
        self._remaining = 0
        """The draws that the last repeated line has yet to make. An edit may have given them lines of their own."""
        self._continuation: list[Any] = []
        """Holds the position for new draws while the generator repeats old ones."""
        self._has_guessed = False
        """A rewritten line has taken the values of one that no longer exists."""
        self.is_ambiguous = False
        """Another new line could have been the successor of that one."""

    @property
    def is_repeating(self) -> bool:
        """Whether the generator is at a draw from before the restored checkpoint."""
        return bool(self._continuation)

    def restore(self, saved: Any, route: Route | None, from_start: bool) -> None:
        """With `from_start`, draws whose place is unknown are taken to precede the loop."""
        self._route, self._continuation = route, [saved]
        self._from_start = from_start
        if not from_start:
            self.catch_up()

    def prepare(self, site: Site) -> None:
        """Moves the generator for a draw from this line."""
        is_first = site not in self._this_round
        if self._route is not None:
            self._move(site, is_first, self._route)
            self._remaining -= 1
        if is_first:
            self._this_round.add(site)
            self.records.put(site, [self.read(), 1])
        elif record := self.records.running.get(site):
            record[1] += 1

    def _move(self, site: Site, is_first: bool, route: Route) -> None:
        records = self.records
        repeats = records.is_repeated(site)
        if repeats is False:
            self.catch_up()
        elif not is_first:
            # An edit may have joined two lines.
            if repeats and route.is_edited(site):
                records.restored = {saved: it for saved, it in records.restored.items() if it[0] != self.read()}
        elif repeats:
            self._repeat(site, route)
        elif not (self._from_start and site in records.running and records.running[site][0] == self.read()):
            self.catch_up()

    def _repeat(self, site: Site, route: Route) -> None:
        records = self.records
        if site not in records.running and self._remaining > 0 and self._continuation and route.marks.has_changed(site):
            return
        is_known = site in records.running
        records.take_over(site, rewritten=True)
        self._has_guessed |= not is_known and site in records.running
        if site not in records.running and not route.is_edited(site):
            self.catch_up()
            return
        self._continuation = self._continuation or [self.read()]
        if site in records.running:
            position, self._remaining = records.running[site]
            self._write(position)
        else:
            # An added draw must neither shift the values after the checkpoint nor equal one of them.
            self._branch(len(self._this_round))
            self.is_ambiguous = self._has_guessed

    def prepare_held(self, site: Site) -> None:
        """Like `prepare`, for a generator that the role keeps in a variable."""
        if self._route is not None and self._route.is_repeated(site, None) is False:
            self.catch_up()

    def catch_up(self) -> None:
        """Continues with new values."""
        if self._continuation:
            self._write(self._continuation.pop())

    def settle(self) -> None:
        """The role is back at its checkpoint, or beyond it."""
        self.catch_up()
        self._route = None

    def move_to(self, position: Any) -> None:
        """Like `settle`, at a known position."""
        self._continuation = [position]
        self.settle()

    def begin_round(self) -> None:
        """Notes a call of `ctx.checkpoint`."""
        self._this_round.clear()


class Readings:
    """What `ctx.now` last returned to each line, which a restored role gets again on its way back to its checkpoint."""

    def __init__(self, records: Records) -> None:
        self.records = records
        self._last: tuple[Site, int] | None = None

    def read(self, site: Site, route: Route | None, now_ms: int) -> int:
        """`route` is set while the role may not have reached its checkpoint."""
        records = self.records
        if route is not None and records.is_repeated(site):
            records.take_over(site, rewritten=True)
            if site in records.running:
                now_ms = records.running[site]
            elif self._last is not None and route.may_be_split_from(site, self._last[0]):
                now_ms = self._last[1]
            self._last = site, now_ms
        records.put(site, now_ms)
        return now_ms


class Prelude:
    """What each line has got from the standard library's clocks and generators, in the last round in which it ran.

    `route` is set while a restored role may not have reached its checkpoint.
    """

    def __init__(self, saved: Iterable[tuple[Site, Any]] = (), route: Route | None = None) -> None:
        self.records, self.route = Records(saved, route), route
        self._repeats: Counter[tuple[Site, str]] = Counter()

    def is_repeated(self, site: Site) -> bool:
        """Whether the role runs this line on its way back to its checkpoint."""
        if self.route is None:
            return False
        # The place of a line in another task is unknown, but all that runs before the head of the loop is repeated.
        if not (self.route.stop.is_head if (is_known := self.records.is_repeated(site)) is None else is_known):
            return False
        self.records.take_over(site, rewritten=True)
        return True

    def has_value(self, site: Site, kind: str, round: int | None = None) -> bool:
        """With `round`, only a value of that round counts."""
        entry = self.records.running.get(site, {})
        return kind in entry and round in (None, entry[kind][0])

    def repeat(self, site: Site, kind: str) -> Any:
        """The next earlier value of a repeated line, or None."""
        if not (self.is_repeated(site) and self.has_value(site, kind)):
            return None
        self._repeats[site, kind] += 1
        values, count = self.records.running[site][kind], self._repeats[site, kind]
        return values[count] if count < len(values) else None

    def note(self, site: Site, kind: str, value: Any, round: int) -> None:
        """Of many values, it keeps the first ones and the last."""
        self.records.take_over(site)
        entry = self.records.running.get(site, {})
        entry[kind] = [*(entry[kind][:_MAX_VALUES] if self.has_value(site, kind, round) else [round]), value]
        self.records.put(site, entry)
