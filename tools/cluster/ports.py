"""Loopback ports for servers whose address must be known before they start."""

import socket


class Ports:
    """Holds each port until `close`, so that it stays reserved while its server starts or restarts.

    Linux gives a bound port neither to an outgoing connection nor to a `bind` of port 0. A server with `SO_REUSEADDR`
    can still listen on it, because the reserving socket does not listen. Until then, connections are refused.
    """

    def __init__(self) -> None:
        self._sockets: list[socket.socket] = []

    def reserve(self) -> str:
        """Returns a new `host:port`."""
        holder = socket.socket()
        self._sockets.append(holder)
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{holder.getsockname()[1]}"

    def close(self) -> None:
        """Releases all ports."""
        while self._sockets:
            self._sockets.pop().close()
