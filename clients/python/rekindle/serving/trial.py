"""Replays sessions against this code for `rekindle worker --check`. `frontends/local/src/replay.rs` is the other side."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Any

from ..app import App
from ..worker.transport import Header
from ..worker.transport.lease import Lease
from . import manifest
from .dialing import own_frame
from .roles import RoleThread

_POLL_INTERVAL = 1.0


def serve(
    app: App, stream: socket.socket, *, roles: Collection[str] = (), files: Iterable[Path] = (), state: Any = None
) -> Header:
    """Runs the roles as an attached worker would, until the binary closes the connection. Returns its last frame."""
    revision = manifest.describe(app, roles)
    for file in files:
        stream.sendall(own_frame({"type": "session", "path": str(file)}, body=file.read_bytes()))
    described = {"manifest": revision.manifest, "sources": revision.sources, "roles": list(roles)}
    stream.sendall(own_frame({"type": "replay"}, body=json.dumps(described).encode()))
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
