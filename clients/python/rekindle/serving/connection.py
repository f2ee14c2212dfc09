"""Implements an attached worker's connection to an agent, which the roles' event loop shares with the thread that renews its lease.

The loop does the I/O, so a frame costs no switch of threads. The other thread reads only to find the answers to its
renewals while a role blocks the loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import threading
from collections import deque
from collections.abc import Callable, Sequence

from ..codecs.envelope import Body, Part
from ..worker.transport import Header, loops
from ..worker.transport.connection import Connection, WaitForInput
from ..worker.transport.lease import Lease, now
from .dialing import own_frame
from .pacing import Pacer

_WOULD_BLOCK = (ssl.SSLWantReadError, ssl.SSLWantWriteError)
_MAX_READS_PER_POLL = 256


class LeasedConnection(Connection):
    """Drops the frames of instances, in both directions, once the lease has ended."""

    def __init__(
        self,
        stream: socket.socket,
        loop: asyncio.AbstractEventLoop,
        wait_for_input: WaitForInput,
        lease: Lease,
        changed: threading.Event,
        is_paced: bool,
    ) -> None:
        super().__init__(stream, loop, wait_for_input)
        self.lease = lease
        self.is_open = True
        self.farewell: Header = {}
        """The agent's `close` frame."""
        self._changed = changed
        self._tls = stream if isinstance(stream, ssl.SSLSocket) else None
        self._lock = threading.RLock()
        self._frames: deque[tuple[int, Header, Body]] = deque()
        self._receive = self._collect
        self._pacer = Pacer() if is_paced else None
        self._parts = bytearray()
        self._part_count = 0
        self._renewals: deque[tuple[int, float, int]] = deque()
        self._renewal_count = 0
        if self._tls is not None:
            self._transmit = self._transmit_records

    # For any thread

    def send(self, header: Header, instance: int = 0) -> None:
        """Sends a frame of the worker itself at once."""
        with self._lock:
            # The agent would give the parts that it has to this frame.
            self._send_now(own_frame(header, 0 if self._pacer and self._pacer.has_queue else instance))

    def renew(self) -> None:
        """Asks the agent to extend the lease."""
        with self._lock:
            self._renewal_count += 1
            self._renewals.append((self._renewal_count, now(), self._pacer.mark() if self._pacer else 0))
            self.send({"type": "renew", "number": self._renewal_count, "parts": self._part_count})

    def poll(self) -> None:
        """Reads what the loop has left in the socket."""
        for _ in range(_MAX_READS_PER_POLL):
            if not self._fill():
                break
        if self._frames:
            loops.post(self._loop, self._dispatch)

    def disconnect(self) -> None:
        """Ends the connection, also while the loop is blocked."""
        with self._lock:
            self._close()
            with contextlib.suppress(OSError):
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    # For the loop

    def listen(self, receive: Callable[[int, Header, Body], None]) -> None:
        """Calls `receive` for each frame of an instance."""
        self._deliver = receive
        super().listen(self._receive)
        # TLS may have decrypted more than the first frame.
        self._loop.call_soon(self._read)

    def write(self, instance: int, header: str, parts: Sequence[Part] = ()) -> None:
        """Queues a frame of an instance."""
        if self.lease.has_ended:
            return
        with self._lock:
            pacer = self._pacer
            if pacer is None or pacer.admit(len(header) + sum(map(len, parts)) if parts else len(header)):
                Connection.write(self, instance, header, parts)
            else:
                pacer.add(instance, header.encode(), b"".join(parts))
                self._pace(pacer)

    def _flush(self) -> None:
        with self._lock:
            Connection._flush(self)

    def _drain(self) -> None:
        with self._lock:
            if self.is_open:
                super()._drain()

    def _read(self) -> None:
        self._fill()
        self._dispatch()

    def _dispatch(self) -> None:
        while self._frames and not self.lease.has_ended:
            self._deliver(*self._frames.popleft())

    def _release(self) -> None:
        with self._lock:
            super()._close()
            self._loop.remove_writer(self._socket)
            self._socket.close()

    # For both

    def _send_now(self, frame: bytes) -> None:
        if self._batch:
            self._close_batch()
        self._unsent.append(memoryview(frame))
        if not self._send():
            loops.post(self._loop, self._drain)

    def _pace(self, pacer: Pacer) -> None:
        while frame := pacer.take():
            self._send_now(frame)
            if pacer.needs_renewal:
                self.renew()

    def _collect(self, instance: int, header: Header, body: Body) -> None:
        if not instance and header["type"] == "part":
            self._parts += body
            self._part_count += 1
            if self.lease.seconds:
                self.renew()
            return
        if instance and self._parts:
            self._parts += body
            body, self._parts = self._parts, bytearray()
        self._frames.append((instance, header, body))

    def _fill(self) -> bool:
        """Queues the frames that have arrived. Returns whether there may be more."""
        with self._lock:
            try:
                while self.is_open:
                    Connection._read(self)
                    if self._tls is None or not self._tls.pending():
                        return True
            except (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
                pass
            except (EOFError, OSError, ValueError) as error:
                self._close(error)
            return False

    def _transmit_records(self, data: bytes | memoryview) -> int:
        """TLS may take one record at a time."""
        view, sent = memoryview(data), 0
        with contextlib.suppress(*_WOULD_BLOCK):
            while sent < len(view):
                sent += self._socket.send(view[sent:])
        return sent

    def _receive_own(self, header: Header) -> None:
        if header["type"] == "renewed":
            while self._renewals and self._renewals[0][0] <= header["number"]:
                _, requested, position = self._renewals.popleft()
                self.lease.extend(requested)
                if self._pacer is not None:
                    self._pacer.confirm(position)
                    self._pace(self._pacer)
        elif header["type"] == "close":
            self.farewell = header
            self._close()
        else:
            self._frames.append((0, header, b""))

    def _close(self, error: Exception | None = None) -> None:
        with self._lock:
            if self.is_open:
                self.is_open = False
                self.farewell.setdefault("message", str(error or "") or "the connection was closed")
                self.lease.end()
                loops.post(self._loop, self._release)
                self._changed.set()
