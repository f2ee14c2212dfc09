"""Reads and writes the frames on a worker's socket to the agent, and passes large bodies through shared memory.

The socket is used directly, because asyncio's transports copy large writes into their own buffer.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import os
import selectors
import socket
import struct
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

from ...codecs.envelope import Body, Part, scan
from . import Header, real_time
from .buffers import BufferPool
from .introspection import has_ready_callbacks, run_ready_callbacks, time_until_iteration
from .loans import Loans

WaitForInput = Callable[[int, float | None], str | None]
"""See `WatchedSelector.wait_for_input`."""

PREFIX = struct.Struct(">QII")
_READ_BYTES = 256 << 10
_LARGE_BYTES = 64 << 10
_SHARED_BYTES = 256 << 10
_STALL_SECONDS = 0.02
_MAX_BATCH_SECONDS = 0.005


class Connection:
    """Reads frames as they arrive, and writes the frames of one loop iteration at once."""

    def __init__(self, stream: socket.socket, loop: asyncio.AbstractEventLoop, wait_for_input: WaitForInput) -> None:
        stream.setblocking(False)
        with contextlib.suppress(OSError):
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 << 20)
        self.closed: asyncio.Future[None] = loop.create_future()
        self._socket = stream
        self._transmit: Callable[[bytes | memoryview], int] = stream.send
        self._recv_into: Callable[[memoryview], int] = stream.recv_into
        self._loop = loop
        # Only one thread at a time can enter a context, and each app of a process has its own loop.
        self._context = contextvars.Context()
        self._wait_for_input = wait_for_input
        self._buffer = memoryview(bytearray(_READ_BYTES))
        self._partial = b""
        # A large body is read straight into its own buffer, which arrays then share.
        self._large: tuple[int, Header, bytearray] | None = None
        self._large_filled = 0
        self._batch: list[Part] = []
        self._unsent: deque[memoryview] = deque()
        self._flush_scheduled = False
        self._blocked = False
        self._batch_deadline = 0.0
        self._pool: BufferPool | None = None
        self._loans: Loans | None = None
        self._is_disowned = False

    def listen(self, receive: Callable[[int, Header, Body], None]) -> None:
        """Calls `receive` for each frame."""
        self._receive = receive
        self._loop.add_reader(self._socket, self._on_readable)

    def disown(self) -> None:
        """Lets go of the socket in a forked child, whose copy of the queued frames the parent sends.

        The child must not keep the socket open either, or the agent would not see the parent's end.
        """
        if self._is_disowned:
            return
        self._is_disowned = True
        self._batch.clear()
        self._unsent.clear()
        # The event loop's epoll set is shared with the parent, so the descriptor is replaced and not unregistered.
        with open(os.devnull, "r+b", buffering=0) as null:
            os.dup2(null.fileno(), self._socket.fileno(), inheritable=False)

    def write(self, instance: int, header: str, parts: Sequence[Part] = ()) -> None:
        """Queues a frame. The caller may change the memory of `parts` afterwards."""
        if self._is_disowned:
            return
        head = header.encode()
        if not parts:
            self._batch.append(PREFIX.pack(instance, len(head), 0) + head)
        elif (length := len(parts[0]) if len(parts) == 1 else sum(map(len, parts))) < _LARGE_BYTES:
            self._batch.append(b"".join((PREFIX.pack(instance, len(head), length), head, *parts)))
        elif length >= _SHARED_BYTES and self._write_shared(PREFIX.pack(instance, len(head), 0) + head, parts, length):
            return
        else:
            self._batch.append(PREFIX.pack(instance, len(head), length) + head)
            self._write_large(parts)
            return
        if real_time.monotonic() > self._batch_deadline:
            # A role that computes between its sends may not let the loop iterate for a long time.
            self._close_batch()
            self._drain()
        elif not self._flush_scheduled:
            self._schedule_flush()

    def _schedule_flush(self) -> None:
        self._flush_scheduled = True
        self._loop.call_soon(self._flush, context=self._context)

    def _flush(self) -> None:
        self._flush_scheduled = False
        if self._batch:
            self._close_batch()
            self._drain()

    def _close_batch(self) -> None:
        self._unsent.append(memoryview(b"".join(self._batch)))
        self._batch.clear()
        self._batch_deadline = real_time.monotonic() + _MAX_BATCH_SECONDS

    def _write_shared(self, frame: bytes, parts: Sequence[Part], length: int) -> bool:
        """Passes the body in shared memory, if a buffer is available and the socket takes its descriptor now."""
        if self._pool is None or self._unsent or (descriptor := self._pool.lend(parts, length)) is None:
            return False
        head = b'{"type":"shared","buffer":%d,"length":%d}' % (descriptor, length)
        data = b"".join([*self._batch, PREFIX.pack(0, len(head), 0), head, frame])
        try:
            sent = socket.send_fds(self._socket, [data], [descriptor])
        except OSError:
            self._pool.release(descriptor, reuse=True)
            return False
        self._batch.clear()
        if sent < len(data):
            self._unsent.append(memoryview(data)[sent:])
            self._drain()
        return True

    def _write_large(self, parts: Sequence[Part]) -> None:
        """Sends from the caller's memory while the agent keeps reading, and copies only what is left if it stalls."""
        self._close_batch()
        self._unsent.extend(map(memoryview, parts))
        if not self._send() and not self._blocked:
            with selectors.DefaultSelector() as selector:
                selector.register(self._socket, selectors.EVENT_WRITE)
                while selector.select(_STALL_SECONDS) and not self._send():
                    pass
        self._unsent = deque(part if type(part.obj) is bytes else memoryview(bytes(part)) for part in self._unsent)
        self._drain()

    def _drain(self) -> None:
        blocked = not self._send()
        if blocked and not self._blocked:
            contextvars.Context().run(self._loop.add_writer, self._socket, self._drain)
        elif self._blocked and not blocked:
            self._loop.remove_writer(self._socket)
        self._blocked = blocked

    def _send(self) -> bool:
        """Returns whether everything was sent."""
        unsent = self._unsent
        try:
            while unsent:
                sent = self._transmit(unsent[0])
                if sent < len(unsent[0]):
                    unsent[0] = unsent[0][sent:]
                    return False
                unsent.popleft()
        except BlockingIOError:
            return False
        except OSError:
            unsent.clear()
            self._close()
        return True

    def _on_readable(self) -> None:
        """While frames and callbacks are the loop's only work, waits for the next ones here, which is cheaper than an iteration."""
        loop, descriptor = self._loop, self._socket.fileno()
        if has_ready_callbacks(loop):
            # They belong to this iteration.
            self._batch_deadline = real_time.monotonic() + _MAX_BATCH_SECONDS
            self._take_frames()
            if not self._flush_scheduled:
                self._schedule_flush()
            return
        event: str | None = "input"
        while event:
            self._batch_deadline = real_time.monotonic() + _MAX_BATCH_SECONDS
            if event == "input":
                self._take_frames()
            # The flush follows the tasks that these frames woke, and the outcomes that threads have reported.
            self._flush_scheduled = True
            try:
                run_ready_callbacks(loop)
            finally:
                self._flush_scheduled = False
                if self._batch:
                    self._flush()
            timeout = time_until_iteration(loop)
            if self.closed.done() or (timeout is not None and timeout <= 0):
                return
            event = self._wait_for_input(descriptor, 0 if has_ready_callbacks(loop) else timeout)

    def _take_frames(self) -> None:
        try:
            self._read()
        except BlockingIOError:
            pass
        except (EOFError, ConnectionError):
            self._close()
        except Exception as error:
            self._close(error)

    def _read(self) -> None:
        if self._large is None:
            self._read_frames()
        if self._large is not None:
            self._read_large(*self._large)

    def _read_into(self, buffer: memoryview) -> int:
        count = self._recv_into(buffer)
        if not count:
            raise EOFError
        return count

    def _read_frames(self) -> None:
        data = self._partial + self._buffer[: self._read_into(self._buffer)]
        start, available, prefix_bytes = 0, len(data), PREFIX.size
        while (header_start := start + prefix_bytes) <= available:
            instance, header_length, body_length = PREFIX.unpack_from(data, start)
            body_start = header_start + header_length
            end = body_start + body_length
            if end > available and (body_length < _LARGE_BYTES or body_start > available):
                break
            header = scan(data[header_start:body_start].decode(), 0)[0]
            if end > available:
                body = bytearray(body_length)
                self._large, self._large_filled = (instance, header, body), available - body_start
                body[: self._large_filled] = memoryview(data)[body_start:]
                start = available
                break
            if instance or header["type"] in ("stopping", "undo", "fetched", "part"):
                self._receive(instance, header, data[body_start:end])
            else:
                self._receive_own(header)
            start = end
        self._partial = data[start:]

    def _receive_own(self, header: Header) -> None:
        """Handles a frame for the process itself."""
        if header["type"] == "share":
            self._pool = BufferPool(self._loop, self._report_freed)
            if header.get("mapping"):
                self._loans = Loans(self._socket, self._loop, partial(self.write, 0), self._receive)
                self._recv_into, self._receive = self._loans.read_into, self._loans.receive
                self.write(0, '{"type":"mapping"}')
        elif header["type"] == "lent" and self._loans is not None:
            self._loans.announce(header)
        elif header["type"] == "release" and self._pool is not None:
            self._pool.release(header["buffer"], header["reuse"])

    def _report_freed(self, buffer: int) -> None:
        if self._loans is not None:
            self.write(0, f'{{"type":"freed","buffer":{buffer}}}')

    def _read_large(self, instance: int, header: Header, body: bytearray) -> None:
        while self._large_filled < len(body):
            self._large_filled += self._read_into(memoryview(body)[self._large_filled :])
        self._large = None
        self._receive(instance, header, body)

    def _close(self, error: Exception | None = None) -> None:
        if self.closed.done():
            return
        self._loop.remove_reader(self._socket)
        if error is None:
            self.closed.set_result(None)
        else:
            self.closed.set_exception(error)
