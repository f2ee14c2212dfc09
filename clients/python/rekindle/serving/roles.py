"""The private thread on which an attached worker's roles run."""

from __future__ import annotations

import asyncio
import contextvars
import logging
import socket
import sys
import threading
import time
from functools import partial
from typing import Any

from .. import editions
from ..app import App
from ..codecs import failures
from ..errors import terminal_error
from ..worker.diagnostics import mistakes, watchdog
from ..worker.host import Host
from ..worker.instance import Instance
from ..worker.loading import Loader
from ..worker.replay.resources import MAX_THREADS
from ..worker.transport import loops
from ..worker.transport.lease import Lease
from ..worker.transport.link import Write
from ..worker.transport.places import Loan, Places
from ..worker.transport.selector import WatchedSelector
from ..worker.transport.threads import DaemonThreads
from . import code
from .attempts import AttemptTable
from .claims import Claims
from .connection import LeasedConnection

_STALL_SECONDS = 1.0
_UNWIND_TIMEOUT = 1.0
_logger = logging.getLogger("rekindle")


class RoleThread:
    """One event loop, with a `Host` for each connection. Other threads call the public methods."""

    def __init__(self, app: App, state: Any, step_loop: asyncio.AbstractEventLoop | None, max_steps: int | None = None) -> None:
        self.step_loop = step_loop
        self.attempts = AttemptTable()
        self.editions = editions.registered(app._stored_edition, ((name, it._stored_edition) for name, it in app.workflows.items()))
        self._connections: dict[Lease, Write] = {}
        self._app = app
        self._context = contextvars.copy_context()
        self._selector = WatchedSelector()
        self._loop = mistakes.WorkerLoop(self._selector)
        self._loader = Loader(app.load_hooks, self._loop, self._context, state, step_loop)
        self.places = Places(max_steps, self._loop) if max_steps else None
        self._threads = DaemonThreads(max(MAX_THREADS, max_steps or 0))
        self._progress = (-1, 0.0)
        self._is_closing = False
        self._thread = threading.Thread(target=self._run, name="rekindle-roles", daemon=True)
        self._thread.start()

    def host(
        self,
        stream: socket.socket,
        lease: Lease,
        changed: threading.Event,
        logs_failures: bool = True,
        is_paced: bool = False,
    ) -> LeasedConnection:
        """Runs the instances that arrive on a socket, until it closes."""
        connection = LeasedConnection(stream, self._loop, self._selector.wait_for_input, lease, changed, is_paced)
        self._loop.call_soon_threadsafe(self._listen, connection, logs_failures, context=self._context.copy())
        return connection

    def stall(self) -> watchdog.Stall | None:
        """What blocks the loop, if it has made no progress since a call a second ago."""
        iterations, since = self._progress
        if self._selector.is_waiting or iterations != self._selector.iterations:
            self._progress = (self._selector.iterations, time.monotonic())
        elif time.monotonic() - since > _STALL_SECONDS and (frame := sys._current_frames().get(self._thread.ident or 0)):
            return watchdog.examine(frame)
        return None

    def close(self) -> None:
        """Ends the thread, unless a role blocks it."""
        self._is_closing = True
        loops.post(self._loop, self._loop.stop)
        self._thread.join(2 * _UNWIND_TIMEOUT)

    def _run(self) -> None:
        loop = self._loop
        asyncio.set_event_loop(loop)
        while True:
            try:
                loop.run_forever()
            except (SystemExit, KeyboardInterrupt):
                # The task that raised it also passes it to the role that awaits it.
                _logger.exception("a task of app `%s` tried to end the process", self._app.name)
            if self._is_closing:
                break
        loop.run_until_complete(self._unwind())
        loop.set_exception_handler(lambda _loop, _context: None)
        loop.close()
        self._threads.shutdown()

    async def _unwind(self) -> None:
        self.attempts.abort_roles()
        for _ in range(2):
            await asyncio.sleep(0)
            if tasks := [task for task in asyncio.all_tasks() if task is not asyncio.current_task() and task.cancel()]:
                await asyncio.wait(tasks, timeout=_UNWIND_TIMEOUT / 2)

    def _listen(self, connection: LeasedConnection, logs_failures: bool) -> None:
        host = Host(self._app, self._loop, connection.write)
        host.loader, host.on_exception = self._loader, _log_exception if logs_failures else None
        host.resources.lease, host.resources.threads = connection.lease, self._threads
        host.resources.code = code.digest(self._app.source)
        if self.places is not None:
            host.resources.loan = Loan(self.places, partial(connection.write, 0))
        host.resources.connections = self._connections
        self._connections[connection.lease] = connection.write
        connection.closed.add_done_callback(lambda _: self._connections.pop(connection.lease))
        connection.closed.add_done_callback(lambda _: host.abandon())
        host.resources.grants = claims = Claims(self.attempts, host, connection.lease)
        connection.listen(claims.receive)


def _log_exception(instance: Instance, error: BaseException) -> None:
    if terminal_error(error) is None:
        start = instance.run.start
        details = (start["role"], start["session"], failures.format_traceback(error).rstrip())
        # The session's log has the traceback already.
        contextvars.Context().run(_logger.error, "role `%s` of session `%s` failed:\n%s", *details)
