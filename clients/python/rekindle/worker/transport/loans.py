"""Receives large messages through shared memory, as file descriptors of the senders' buffers."""

from __future__ import annotations

import asyncio
import json
import os
import socket
import struct
from collections import deque
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, cast

from ...codecs.envelope import Body
from ...codecs.plain import BINARY
from . import Header

if TYPE_CHECKING:
    from .mappings import Mappings

_DESCRIPTOR = struct.Struct("i")


class Loans:
    """Gives each such message its body, and keeps the frames in order."""

    def __init__(
        self,
        stream: socket.socket,
        loop: asyncio.AbstractEventLoop,
        write: Callable[[str], None],
        deliver: Callable[[int, Header, Body], None],
    ) -> None:
        self._socket = stream
        self._loop = loop
        self._write = write
        self._deliver = deliver
        self._ancillary_bytes = socket.CMSG_LEN(_DESCRIPTOR.size)
        # Operations on the enum are slow.
        self._truncated = int(socket.MSG_CTRUNC)
        # None stands for a descriptor that the kernel dropped, because the process is at its limit of open files.
        self._descriptors: deque[int | None] = deque()
        self._announced: Header | None = None
        # The frames from the first one on whose body is being fetched.
        self._held: deque[tuple[int, Header, Body | None]] = deque()

    def read_into(self, buffer: memoryview) -> int:
        """Like `recv_into`, but keeps a descriptor that comes with the bytes."""
        count, ancillary, flags, _ = self._socket.recvmsg_into((buffer,), self._ancillary_bytes, socket.MSG_CMSG_CLOEXEC)
        if ancillary and ancillary[0][2]:
            self._descriptors.extend(_DESCRIPTOR.unpack(ancillary[0][2]))
        elif flags & self._truncated:
            self._descriptors.append(None)
        return count

    def announce(self, header: Header) -> None:
        """Handles a `lent` frame."""
        self._announced = header

    def receive(self, instance: int, header: Header, body: Body) -> None:
        """Passes on a frame of an instance, or handles a `fetched` frame."""
        if instance and self._announced is None and not self._held:
            self._deliver(instance, header, body)
            return
        if header["type"] == "fetched":
            self._held[0] = (*self._held[0][:2], body)
        else:
            lent, self._announced = self._announced, None
            self._held.append((instance, header, body if lent is None else self._open(lent, header["content_type"])))
        while self._held and (ready := self._held[0][2]) is not None:
            instance, header, _ = self._held.popleft()
            self._deliver(instance, header, ready)

    def _open(self, lent: Header, content_type: str) -> Body | None:
        loan, length, descriptor = lent["loan"], lent["length"], self._descriptors.popleft()
        if descriptor is None:
            self._write(json.dumps({"type": "fetch", "loan": loan}))
            return None
        body: Body
        try:
            if content_type != BINARY:
                count = len(body := os.pread(descriptor, length, 0))
            elif self._mappings and (view := self._mappings.view(loan, lent["file"], descriptor, length)):
                # Only `envelope.read` reads a body of this type, and it accepts a view.
                return cast(Body, view)
            else:
                count = os.preadv(descriptor, [writable := bytearray(length)], 0)
                body = writable
        finally:
            os.close(descriptor)
        if count != length:
            raise OSError(f"read {count} of the {length} bytes of a message in shared memory")
        self._give_back(loan, True)
        return body

    @cached_property
    def _mappings(self) -> Mappings | None:
        """Most workers never need ctypes, and some builds of Python lack it."""
        try:
            from .mappings import Mappings
        except (ImportError, OSError):
            return None
        return Mappings(self._loop, self._give_back)

    def _give_back(self, loan: int, reuse: bool) -> None:
        self._write(json.dumps({"type": "returned", "loan": loan, "reuse": reuse}))
