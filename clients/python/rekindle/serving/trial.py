"""Serves trial replays for the `rekindle` binary. `crates/local/src/replay.rs` is the other side."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Any

from ..app import App
from ..worker.transport import Header
from ..worker.transport.connection import PREFIX
from ..worker.transport.lease import Lease
from . import manifest
from .roles import RoleThread

_POLL_INTERVAL = 1.0


def serve(
    app: App, stream: socket.socket, *, roles: Collection[str] = (), files: Iterable[Path] = (), state: Any = None
) -> Header:
    """Runs the roles as an attached worker would, until the binary closes the connection. Returns its last frame."""
    revision = manifest.describe(app, roles)
    for file in files:
        _send(stream, {"type": "session", "path": str(file)}, file.read_bytes())
    described = {"manifest": revision.manifest, "sources": revision.sources, "roles": list(roles)}
    _send(stream, {"type": "replay"}, json.dumps(described).encode())
    thread, closed = RoleThread(app, state, None), threading.Event()
    connection = thread.host(stream, Lease(0, 0, None), closed, logs_failures=False)
    try:
        while not closed.wait(_POLL_INTERVAL):
            # A role may block its loop.
            connection.poll()
    finally:
        connection.disconnect()
        thread.close()
    return connection.farewell


def _send(stream: socket.socket, header: Header, body: bytes) -> None:
    head = json.dumps(header).encode()
    stream.sendall(PREFIX.pack(0, len(head), len(body)) + head + body)
