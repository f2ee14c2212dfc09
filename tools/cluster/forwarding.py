"""TCP connections on loopback that a test can cut."""

import contextlib
import socket
import threading

_BUFFER_BYTES = 1 << 16


class Forwarder:
    """Listens on a reserved address, and forwards each connection to the target until `close`."""

    def __init__(self, address: str, target: str) -> None:
        self.address, self.target = address, target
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
            replies = threading.Thread(target=_copy, args=[server, client], daemon=True)
            replies.start()
            _copy(client, server)
            replies.join()
            self._sockets.discard(client)


def _copy(source: socket.socket, sink: socket.socket) -> None:
    with contextlib.suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(_BUFFER_BYTES):
            sink.sendall(data)
    _shut_down(source, sink)


def _shut_down(*sockets: socket.socket) -> None:
    for stream in sockets:
        with contextlib.suppress(OSError):
            stream.shutdown(socket.SHUT_RDWR)


def _parse(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)
