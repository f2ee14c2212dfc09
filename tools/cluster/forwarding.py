"""TCP connections on loopback that a test can cut or delay."""

import contextlib
import os
import socket
import threading
from collections.abc import Callable
from pathlib import Path

_BUFFER_BYTES = 1 << 16

Delay = Callable[[int], object]
"""Is called before so many bytes are forwarded. An `OSError` ends the connection."""


class Forwarder:
    """Listens on a reserved address, and forwards each connection to the target until `close`."""

    def __init__(self, address: str, target: str, delay_of: Callable[[socket.socket], Delay] | None = None) -> None:
        self.address, self.target = address, target
        self._delay_of = delay_of
        self._listener = socket.create_server(_parse(address))
        self._sockets: set[socket.socket] = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self) -> None:
        """Ends the open connections, and loses what is in transit."""
        _shut_down(*self._sockets.copy())

    def close(self) -> None:
        """Also refuses new connections."""
        _shut_down(self._listener)
        self.cut()

    def _accept(self) -> None:
        with contextlib.suppress(OSError), self._listener:
            while True:
                threading.Thread(target=self._serve, args=[self._listener.accept()[0]], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(_parse(self.target)) as server:
            self._sockets.add(client)
            delay = self._delay_of(client) if self._delay_of else None
            replies = threading.Thread(target=_copy, args=[server, client, delay], daemon=True)
            replies.start()
            _copy(client, server, delay)
            replies.join()
            self._sockets.discard(client)


def is_from(client: socket.socket, *pids: int) -> bool:
    """Whether one of these processes holds the other end of an accepted connection."""
    ports = [f"{address[1]:04X}" for address in (client.getpeername(), client.getsockname())]
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
    names = {f"socket:[{row[9]}]" for row in rows if [row[1][-4:], row[2][-4:]] == ports}
    for descriptor in (path for pid in pids for path in Path(f"/proc/{pid}/fd").glob("*")):
        with contextlib.suppress(OSError):
            if os.readlink(descriptor) in names:
                return True
    return False


def _copy(source: socket.socket, sink: socket.socket, delay: Delay | None) -> None:
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(_BUFFER_BYTES):
            if delay is not None:
                delay(len(data))
            sink.sendall(data)
        if delay is not None:
            delay(0)
    _shut_down(source, sink)


def _shut_down(*sockets: socket.socket) -> None:
    for stream in sockets:
        with contextlib.suppress(OSError):
            stream.shutdown(socket.SHUT_RDWR)


def _parse(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)
