"""Decides whether a line of a restored role runs before it is back at its checkpoint, even after an edit. Such a line must get the same
random values and times as in the first run.
"""

from __future__ import annotations

from collections.abc import Collection

from . import loops, marks, outlines
from .loops import Order, Stop
from .marks import Marks, Site


class Route:
    """Relates the sites of the running code to those that the checkpoint names."""

    def __init__(self, stop: Stop, saved: Marks) -> None:
        self.stop = stop
        self.marks = saved

    def is_edited(self, site: Site) -> bool:
        """Whether statements have been added, removed or changed around the site."""
        return self.marks.is_edited(site)

    def may_be_stop(self, site: Site) -> bool:
        """Whether this call of `ctx.checkpoint` may be the one that saved."""
        if not site or not self.stop.site or self.find([self.stop.site], site) is not None:
            return True
        return self.marks.has_changed(site) and not self._is_elsewhere(self.stop.site, site)

    def order(self, site: Site) -> Order | None:
        """Returns None if that is unknown, for example for a line in another task."""
        return loops.order(site, self.stop, self.marks.meet(self.stop.site, site))

    def is_repeated(self, site: Site, origin: Site | None) -> bool | None:
        """Whether the role draws here before it is back at its checkpoint. `origin` is the site as it was saved."""
        place = self.order(site)
        if place is None:
            return loops.preceded(origin, self.stop) if origin and self.marks.has_changed(site) else None
        # After a checkpoint at the end of a round, the role may continue with the next round of an outer loop.
        return place is not Order.AFTER and (place is not Order.OUTER or self.stop.is_head)

    def repeats_call(self, site: Site, made: Collection[Site]) -> bool:
        """Whether the role has made this call before its checkpoint. `made` has the sites of its first calls."""
        if self.order(site) is not Order.BEFORE:
            return False
        parting = self.marks.meet(self.stop.site, site)[-1]
        if loops.may_follow(site[parting.depth], parting.line):
            return False
        return self.find(made, site) is not None or loops.is_unconditional(site[parting.depth :])

    def find(self, saved: Collection[Site], site: Site) -> Site | None:
        """The first of the saved sites that is this one."""
        if not self.marks.has_changed(site) and marks.portable(site) in saved:
            return marks.portable(site)
        same = [it for it in saved if marks.is_same(it, site, self.marks.meet(it, site))]
        names = [frame[1] for frame in site]
        return min(same, key=lambda it: [frame[1] for frame in it] != names, default=None)

    def find_removed(self, saved: Collection[Site], site: Site) -> Site | None:
        """The first of the saved sites that preceded the checkpoint, and whose statement an edit has replaced."""
        removed = (it for it in saved if loops.preceded(it, self.stop) and not self._is_elsewhere(it, site))
        return next(removed, None) if self.is_edited(site) else None

    def may_be_split_from(self, site: Site, previous: Site) -> bool:
        """Whether the two sites may have been one line."""
        file, _, line = site[-1]
        function = outlines.function_at(file, line)
        if function is not None and site[:-1] == previous[:-1] and function.index(line) == function.index(previous[-1][2]):
            return True
        return self.is_edited(site)

    def _is_elsewhere(self, saved: Site, site: Site) -> bool:
        return marks.have_parted(self.marks.meet(saved, site), site)
