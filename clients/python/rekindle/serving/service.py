"""Defines `Serving`, the context manager that `App.serve` returns. It runs an attached worker for the duration of its block."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import os
import secrets
import sys
from collections.abc import Iterator
from importlib.util import find_spec
from typing import TYPE_CHECKING

from ..app import App
from ..client import greenlets
from ..errors import UsageError
from . import manifest
from .embedded import EmbeddedCluster
from .options import Options

if TYPE_CHECKING:
    from ..client.aio import AsyncClient
    from ..client.sync import Client
    from .worker import Worker


class Serving:
    """Nothing connects until the block is entered, so a server may create it before it forks."""

    def __init__(self, app: App, options: Options) -> None:
        manifest.check(app, options.roles)
        self._app = app
        self._options = options
        self._worker: Worker | None = None

    @property
    def is_ready(self) -> bool:
        """Whether an agent can give this process sessions now, for a readiness probe."""
        return self.problem is None

    @property
    def problem(self) -> str | None:
        """Why the worker is not ready, or None."""
        worker = self._worker
        if worker is None or worker.process != os.getpid():
            return "the worker is not running"
        return worker.problem()

    @property
    def is_blocked(self) -> bool:
        """Whether code that blocks the roles' event loop keeps the worker disconnected."""
        return self._worker is not None and self._worker.is_blocked()

    def _as_run(self) -> Serving:
        return Serving(self._app, self._options._replace(run=1 + secrets.randbits(52)))

    def __enter__(self) -> Client:
        with self._starting(None) as worker:
            from ..client.sync import Client

            self._client = Client(**worker.ready.result())
            self._client._run_registration = worker.run_registration()
        return self._client

    def __exit__(self, *_exception: object) -> None:
        if worker := self._stop():
            try:
                worker.stopped.result()
            finally:
                worker.stop(0)
                self._client.close()

    async def __aenter__(self) -> AsyncClient:
        with self._starting(asyncio.get_running_loop()) as worker:
            from ..client.aio import AsyncClient

            self._async_client = AsyncClient(**await asyncio.wrap_future(worker.ready))
        return self._async_client

    async def __aexit__(self, *_exception: object) -> None:
        if worker := self._stop():
            try:
                await asyncio.wrap_future(worker.stopped)
            finally:
                worker.stop(0)
                await self._async_client.close()

    @contextlib.contextmanager
    def _starting(self, loop: asyncio.AbstractEventLoop | None) -> Iterator[Worker]:
        if self._worker is not None and self._worker.process == os.getpid():
            raise UsageError("this `app.serve(...)` is already running")
        greenlets.require_threads()
        if find_spec("grpc") is None:
            raise UsageError(f"an attached worker needs grpcio and protobuf\nhint: install `rekindle` for {sys.executable}")
        revision = manifest.describe(self._app, self._options.roles)
        # The cluster starts while gRPC is imported.
        embedded = EmbeddedCluster.unless_configured(self._options.client, self._app.source)
        from .worker import Worker

        worker = self._worker = Worker(self._app, self._options, revision, embedded, loop)
        try:
            yield worker
        except BaseException:
            self._worker = None
            worker.stop(0)
            raise
        atexit.register(self._drain_at_exit)

    def _drain_at_exit(self) -> None:
        """A server's hook may enter the block and never leave it."""
        if not greenlets.is_patched() and (worker := self._stop()):
            worker.stopped.result()

    def _stop(self) -> Worker | None:
        """Returns None in a forked child, which has none of the worker's threads."""
        atexit.unregister(self._drain_at_exit)
        worker, self._worker = self._worker, None
        if worker is None or worker.process != os.getpid():
            return None
        worker.stop(self._options.grace_seconds)
        return worker
