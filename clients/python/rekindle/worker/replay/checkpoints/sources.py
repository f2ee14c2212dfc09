"""Reads and encodes the items that `ctx.dispatch` sends to a pool, and skips those that were sent before a checkpoint."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Collection, Iterable, Iterator
from typing import Any
from zlib import crc32

from .... import codecs
from ....codecs import Encoded, plain
from ....codecs.envelope import Part
from ....errors import UsageError

_END = object()
_SAMPLE_BYTES = 32 << 10
"""The digest in the checkpoints of version 0.2 covers only so much of each end of a buffer."""


class Source:
    """Yields encoded items, and can prepare one in advance.

    One is enough to overlap reading with the members' work. It delays no item, because the next free member needs it in
    any case. It needs no copy, because the iterator does not advance until the item has been sent.
    """

    def __init__(self, items: Iterable[Any] | AsyncIterable[Any]) -> None:
        self.digest = 0
        """Identifies the items taken so far, and their order."""
        self._sampled_digest: int | None = None
        self._sync: Iterator[Any] = iter(() if isinstance(items, AsyncIterable) else items)
        self._async: AsyncIterator[Any] | None = aiter(items) if isinstance(items, AsyncIterable) else None
        self._ahead: list[Encoded | BaseException | None] = []
        # An async source may call the context, so it has a fixed place among the role's calls. A collection is already
        # in memory.
        self.reads_ahead = not isinstance(items, AsyncIterable | Collection)

    async def skip(self, count: int, digest: int, is_sampled: bool) -> None:
        """Passes over the items that were sent before a checkpoint.

        Raises:
            UsageError: They do not have this digest.
        """
        self._sampled_digest = 0 if is_sampled else None
        for _ in range(count):
            await self.take()
        found, self._sampled_digest = self._sampled_digest if is_sampled else self.digest, None
        if found != digest:
            raise UsageError(
                f"`items` must yield the same items on replay, but they differ from the {count} that `ctx.dispatch` "
                "sent before its checkpoint; fix their order, for example by sorting them, or produce them in a step"
            )

    def read_ahead(self) -> None:
        """Prepares the next item. An exception is kept until that item is taken."""
        if self.reads_ahead and not self._ahead:
            try:
                self._ahead.append(_encode(next(self._sync, _END)))
            except BaseException as error:
                self._ahead.append(error)

    async def take(self) -> Encoded | None:
        """Returns the next item, or None at the end."""
        if self._ahead:
            item = self._ahead.pop()
        else:
            item = _encode(next(self._sync, _END) if self._async is None else await anext(self._async, _END))
        if isinstance(item, BaseException):
            raise item
        parts = item[1] if item else ()
        for part in parts.repeatable if type(parts) is plain.VaryingParts else parts:
            self.digest = crc32(part, self.digest ^ len(part))
            if self._sampled_digest is not None:
                self._sampled_digest = crc32(_sample(part), self._sampled_digest ^ len(part))
        return item


def _sample(part: Part) -> Part:
    return part if len(part) <= 2 * _SAMPLE_BYTES else b"".join((part[:_SAMPLE_BYTES], part[-_SAMPLE_BYTES:]))


def _encode(item: Any) -> Encoded | None:
    return None if item is _END else codecs.check_size(plain.encode_message(item), "the message", codecs.MESSAGE_BYTES)
