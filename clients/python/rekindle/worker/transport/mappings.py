"""Private mappings of other workers' buffers, so that a received array is writable without having been copied.

Until the role writes to a page, the mapping shows the sender's memory. So a buffer goes back for reuse only when no
object and no forked child can read it. Unwritten mappings are kept for the buffer's next body.

The Python worker lends bodies of 256 KiB or more, and maps received arrays. It does not see a fork by native code that
bypasses `os.register_at_fork`. If such a child reads an array after its parent has dropped it, set
`REKINDLE_SHARED_MEMORY=0`.
"""

from __future__ import annotations

import asyncio
import contextvars
import ctypes
import mmap
import os
import sys
import weakref
from collections.abc import Callable
from functools import partial

from . import loops
from .buffers import TRIM_INTERVAL

# A role that keeps its arrays must leave most of the sender's pool free.
_MAX_IN_USE = 8
_MAX_MAPPINGS = 32
_MAX_BYTES = 128 << 20
# The fault for a written page costs about four times as much as a copy of that page.
_MAX_WRITTEN_SHARE = 0.25
_COPIES_AFTER_WRITES = 64

_PAGEMAP_ENTRY_BYTES = 8
_FLAGS_OFFSET = 7 if sys.byteorder == "little" else 0
_ABSENT = bytes(range(0x20))
_PRESENT_IN_FILE = bytes(range(0xA0, 0xC0))


class _Mapping:
    def __init__(self, file: int, descriptor: int, length: int) -> None:
        self.file = file
        self.length = length
        self.recently_used = True
        self._memory = mmap.mmap(descriptor, length, access=mmap.ACCESS_COPY)
        self._own_references = sys.getrefcount(self._memory)
        self._type = ctypes.c_ubyte * length
        self._address = ctypes.addressof(self.export())

    def export(self) -> ctypes.Array[ctypes.c_ubyte]:
        """Returns an object that all arrays made from it keep alive. numpy would bypass a memoryview."""
        return self._type.from_buffer(self._memory)

    def is_exported(self) -> bool:
        """The collector clears weak references before it runs finalizers, which can revive an array."""
        return sys.getrefcount(self._memory) > self._own_references

    def written_share(self) -> float | None:
        """The share of pages that no longer follow the file, or None if the kernel does not tell."""
        pages = -(-self.length // mmap.PAGESIZE)
        offset = self._address // mmap.PAGESIZE * _PAGEMAP_ENTRY_BYTES
        try:
            with open("/proc/self/pagemap", "rb", buffering=0) as pagemap:
                entries = os.pread(pagemap.fileno(), pages * _PAGEMAP_ENTRY_BYTES, offset)
        except OSError:
            return None
        flags = entries[_FLAGS_OFFSET::_PAGEMAP_ENTRY_BYTES]
        touched = flags.translate(None, _ABSENT)
        # A sandbox may report every page as absent.
        if len(flags) != pages or not touched:
            return None
        return len(touched.translate(None, _PRESENT_IN_FILE)) / pages


class Mappings:
    """A bounded set of mappings. Those that stay unused for a few seconds are removed."""

    def __init__(self, loop: asyncio.AbstractEventLoop, give_back: Callable[[int, bool], None]) -> None:
        """`give_back` gets each loan that has ended, and whether its buffer may be reused."""
        self._loop = loop
        self._give_back = give_back
        self._in_use: dict[int, _Mapping] = {}
        self._idle: dict[int, _Mapping] = {}
        self._copies_left = 0
        self._trim_scheduled = False
        self._pid = os.getpid()
        self._forks_begun = self._forks_ended = 0
        os.register_at_fork(before=self._begin_fork, after_in_parent=self._end_fork)

    def view(self, loan: int, file: int, descriptor: int, length: int) -> memoryview | None:
        """Maps a body, or returns None if the caller should copy it."""
        if self._copies_left:
            self._copies_left -= 1
            return None
        if len(self._in_use) >= _MAX_IN_USE or (mapping := self._take(file, descriptor, length)) is None:
            return None
        self._in_use[loan] = mapping
        exported = mapping.export()
        weakref.finalize(exported, self._on_dropped, loan, self._forks_ended)
        return memoryview(exported).cast("B")[:length]

    def _take(self, file: int, descriptor: int, length: int) -> _Mapping | None:
        kept = self._idle.pop(file, None)
        if kept is not None and kept.length >= length:
            return kept
        free_bytes = _MAX_BYTES - length - sum(mapping.length for mapping in self._in_use.values())
        if free_bytes < 0:
            return None
        free_bytes -= sum(mapping.length for mapping in self._idle.values())
        while free_bytes < 0 or len(self._in_use) + len(self._idle) >= _MAX_MAPPINGS:
            free_bytes += self._idle.pop(next(iter(self._idle))).length
        try:
            return _Mapping(file, descriptor, length)
        except OSError:
            return None

    def _begin_fork(self) -> None:
        self._forks_begun += 1

    def _end_fork(self) -> None:
        self._forks_ended += 1

    def _on_dropped(self, loan: int, earlier_forks: int) -> None:
        """Runs on any thread, in the middle of any code."""
        if os.getpid() == self._pid:
            contextvars.Context().run(loops.post, self._loop, partial(self._end_loan, loan, earlier_forks))

    def _end_loan(self, loan: int, earlier_forks: int) -> None:
        mapping = self._in_use.pop(loan)
        reuse = not mapping.is_exported() and self._forks_begun == earlier_forks
        self._give_back(loan, reuse)
        if not reuse or (written := mapping.written_share()) is None:
            return
        if written > _MAX_WRITTEN_SHARE:
            self._copies_left = _COPIES_AFTER_WRITES
        elif not written:
            mapping.recently_used = True
            self._idle[mapping.file] = mapping
            self._schedule_trim()

    def _schedule_trim(self) -> None:
        if self._idle and not self._trim_scheduled:
            self._trim_scheduled = True
            self._loop.call_later(TRIM_INTERVAL, self._trim, context=contextvars.Context())

    def _trim(self) -> None:
        self._trim_scheduled = False
        self._idle = {file: mapping for file, mapping in self._idle.items() if mapping.recently_used}
        for mapping in self._idle.values():
            mapping.recently_used = False
        self._schedule_trim()
