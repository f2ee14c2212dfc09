"""Opens a connection to an agent, and exchanges its first frames."""

from __future__ import annotations

import contextlib
import json
import socket
import ssl
from typing import NamedTuple

from ..worker.transport import Header, lease
from ..worker.transport.connection import PREFIX
from . import forks

_CONNECT_TIMEOUT = 2
_ATTACH_TIMEOUT = 15
_MAX_HEADER_BYTES = 1 << 20


class Greeting(NamedTuple):
    """A socket with the agent's first frame, which is `attached` or `close`."""

    stream: socket.socket
    header: Header
    requested: float
    """When `attach` was sent."""


def own_frame(header: Header, instance: int = 0, body: bytes = b"") -> bytes:
    """Encodes a frame."""
    head = json.dumps(header).encode()
    return PREFIX.pack(instance, len(head), len(body)) + head + body


def dial(address: str, authority: bytes | None, attach: Header, identity: tuple[str, str] | None = None) -> Greeting:
    """Sends `attach`, over TLS if there are CA certificates. `identity` has the files of a certificate and its key.

    Raises:
        OSError: No agent answers at this address.
        ValueError: The address, or the answer, is malformed.
    """
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    stream = socket.create_connection((host, int(port)), _CONNECT_TIMEOUT)
    try:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        stream.settimeout(_ATTACH_TIMEOUT)
        if authority is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            # As on the nodes, a trusted CA need not be a root.
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            context.load_verify_locations(cadata=authority.decode("ascii", "ignore"))
            if identity is not None:
                # The files may have been temporary, and a worker token needs no certificate.
                with contextlib.suppress(FileNotFoundError):
                    context.load_cert_chain(*identity)
            stream = context.wrap_socket(stream, server_hostname=host)
        forks.parent_only.add(stream)
        requested = lease.now()
        stream.sendall(own_frame(attach))
        instance, header_bytes, body_bytes = PREFIX.unpack(_read(stream, PREFIX.size))
        is_frame = not instance and not body_bytes and header_bytes <= _MAX_HEADER_BYTES
        header = json.loads(_read(stream, header_bytes)) if is_frame else None
        if not isinstance(header, dict) or header.get("type") not in ("attached", "close"):
            raise ValueError("the server does not accept attached workers")
    except BaseException:
        stream.close()
        raise
    return Greeting(stream, header, requested)


def _read(stream: socket.socket, count: int) -> bytes:
    data = b""
    while len(data) < count:
        if not (piece := stream.recv(count - len(data))):
            raise ConnectionError("the server closed the connection")
        data += piece
    return data
