"""Memory that the worker shares with the agent, so that a large body is copied once on its way there.

Buffers are reused, because the kernel takes longer to provide fresh pages than a copy takes.
"""

from __future__ import annotations

import asyncio
import contextvars
import mmap
import os
from collections.abc import Callable, Sequence

from ...codecs.envelope import Part

try:
    import fcntl
except ImportError:
    AVAILABLE = False
else:
    AVAILABLE = hasattr(os, "memfd_create") and hasattr(fcntl, "F_ADD_SEALS")
    AVAILABLE &= os.environ.get("REKINDLE_SHARED_MEMORY") != "0"

_MAX_BUFFERS = 32
_MAX_BYTES = 256 << 20
TRIM_INTERVAL = 2.0


class Buffer:
    """A memory file. Its descriptor is also its number in frames."""

    def __init__(self, capacity: int) -> None:
        self.descriptor = os.memfd_create("rekindle-body", os.MFD_CLOEXEC | os.MFD_ALLOW_SEALING)
        try:
            os.ftruncate(self.descriptor, capacity)
            fcntl.fcntl(self.descriptor, fcntl.F_ADD_SEALS, fcntl.F_SEAL_SHRINK)
            self.memory = mmap.mmap(self.descriptor, capacity)
        except OSError:
            os.close(self.descriptor)
            raise
        self.capacity = capacity
        self.recently_used = True

    def close(self) -> None:
        """Frees the memory, once the agent has closed the file too."""
        self.memory.close()
        os.close(self.descriptor)


class BufferPool:
    """A bounded set of buffers. Those that stay unused for a few seconds are freed."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_freed: Callable[[int], None]) -> None:
        self._loop = loop
        self._on_freed = on_freed
        self._lent: dict[int, Buffer] = {}
        self._free: list[Buffer] = []
        self._trim_scheduled = False

    def lend(self, parts: Sequence[Part], length: int) -> int | None:
        """Copies a body into a buffer and returns its descriptor, or None if no buffer is available."""
        buffer = self._take(1 << (length - 1).bit_length())
        if buffer is None:
            return None
        offset = 0
        for part in parts:
            buffer.memory[offset : offset + len(part)] = part
            offset += len(part)
        self._lent[buffer.descriptor] = buffer
        return buffer.descriptor

    def release(self, descriptor: int, reuse: bool) -> None:
        """Takes a buffer back. Without `reuse`, its content may still be read and must not change."""
        buffer = self._lent.pop(descriptor)
        if not reuse:
            self._close(buffer)
            return
        buffer.recently_used = True
        self._free.append(buffer)
        self._schedule_trim()

    def _close(self, buffer: Buffer) -> None:
        buffer.close()
        self._on_freed(buffer.descriptor)

    def _take(self, capacity: int) -> Buffer | None:
        for buffer in reversed(self._free):
            if buffer.capacity == capacity:
                self._free.remove(buffer)
                return buffer
        buffers = [*self._lent.values(), *self._free]
        if len(buffers) >= _MAX_BUFFERS or capacity + sum(buffer.capacity for buffer in buffers) > _MAX_BYTES:
            return None
        try:
            return Buffer(capacity)
        except OSError:
            return None

    def _schedule_trim(self) -> None:
        if self._free and not self._trim_scheduled:
            self._trim_scheduled = True
            self._loop.call_later(TRIM_INTERVAL, self._trim, context=contextvars.Context())

    def _trim(self) -> None:
        self._trim_scheduled = False
        buffers, self._free = self._free, []
        for buffer in buffers:
            if buffer.recently_used:
                buffer.recently_used = False
                self._free.append(buffer)
            else:
                self._close(buffer)
        self._schedule_trim()
