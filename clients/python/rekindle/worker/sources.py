"""The items that `ctx.dispatch` hands out."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Collection, Iterable, Iterator
from itertools import islice
from typing import Any

from .. import codecs
from ..codecs import Encoded

_END = object()


class Source:
    """Yields encoded items, and can prepare one in advance.

    One is enough to overlap reading with the members' work. It delays no item, because the next free member needs it in
    any case. It needs no copy, because the iterator does not advance until the item has been sent.
    """

    def __init__(self, items: Iterable[Any] | AsyncIterable[Any]) -> None:
        self._sync: Iterator[Any] = iter(() if isinstance(items, AsyncIterable) else items)
        self._async: AsyncIterator[Any] | None = aiter(items) if isinstance(items, AsyncIterable) else None
        self._ahead: list[Encoded | BaseException | None] = []
        # An async source may call the context, so it has a fixed place among the role's calls. A collection is already
        # in memory.
        self.reads_ahead = not isinstance(items, AsyncIterable | Collection)

    async def skip(self, count: int) -> None:
        """Passes over the items that were sent before a checkpoint."""
        if self._async is None:
            next(islice(self._sync, count, count), None)
            return
        for _ in range(count):
            await anext(self._async, None)

    def read_ahead(self) -> None:
        """Prepares the next item. An exception is kept until that item is taken."""
        if self.reads_ahead and not self._ahead:
            try:
                self._ahead.append(_encode(next(self._sync, _END)))
            except BaseException as error:
                self._ahead.append(error)

    async def take(self) -> Encoded | None:
        """Returns the next item, or None at the end."""
        if not self._ahead:
            return _encode(next(self._sync, _END) if self._async is None else await anext(self._async, _END))
        item = self._ahead.pop()
        if isinstance(item, BaseException):
            raise item
        return item


def _encode(item: Any) -> Encoded | None:
    return None if item is _END else codecs.check_size(codecs.encode(item), "the message", codecs.MESSAGE_BYTES)
