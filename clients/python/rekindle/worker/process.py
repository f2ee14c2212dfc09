"""The entry point of a worker process."""

from __future__ import annotations

import asyncio
import gc
import io
import json
import os
import socket
import sys
import threading

from .. import editions
from ..app import API_VARIABLE, STORED_BUNDLE_VARIABLE
from ..errors import UsageError
from ..loader import load
from .diagnostics import debugger, logs, mistakes, watchdog
from .host import Host
from .replay.sources import interception
from .transport import buffers
from .transport.connection import Connection
from .transport.selector import WatchedSelector

_EXIT_TIMEOUT = 0.5


def serve(file: str, module: str | None = None, variable: str | None = None) -> None:
    """Hosts the roles of the app in `file` until the agent closes the socket."""
    stream = _inherited_socket()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    debugger.install()
    # The runtime inspects the standard loop, so an event loop policy of the app does not apply.
    selector = WatchedSelector()
    loop = mistakes.WorkerLoop(selector)
    asyncio.set_event_loop(loop)
    interception.install()
    os.environ.pop(STORED_BUNDLE_VARIABLE, None)
    if os.environ.pop(API_VARIABLE, None) is None:
        from .released import programs

        programs.install()
    app = load(file, module, variable)
    logs.install()
    mistakes.report_missing_awaits()
    connection = Connection(stream, loop, selector.wait_for_input)
    host = Host(app, loop, connection.write)
    if role := os.environ.get("REKINDLE_WORKER_ROLE"):
        loop.run_until_complete(host.loader.load(role))
    connection.listen(host.receive)
    registered = editions.registered(app._stored_edition, ((name, it._stored_edition) for name, it in app.workflows.items()))
    connection.write(0, json.dumps({"type": "hello", "protocol": 3, "shared_memory": buffers.AVAILABLE, "editions": registered}))
    watchdog.start(loop, selector)
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=connection.disown)
    # Modules live as long as the process, so the collector need not traverse them again.
    gc.freeze()
    loop.run_until_complete(connection.closed)

    # Exit handlers may run, but a step that blocks in a thread must not keep the process alive.
    deadline = threading.Timer(_EXIT_TIMEOUT, os._exit, [0])
    deadline.daemon = True
    deadline.start()
    loop.set_exception_handler(lambda _loop, _context: None)


def _inherited_socket() -> socket.socket:
    try:
        inherited = int(os.environ.pop("REKINDLE_WORKER_FD"))
        stream = socket.socket(fileno=os.dup(inherited))
    except (KeyError, ValueError, OSError):
        raise UsageError(
            "only an agent can start a worker: use `rekindle run FILE` or `rekindle deploy FILE`"
        ) from None
    with open(os.devnull, "rb", buffering=0) as null:
        os.dup2(null.fileno(), inherited)
    return stream
