"""Starts and looks up sessions for the outbox relay and for pruning, through either a blocking or an asyncio client."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ..client import aio, sync
from ..client import apps_pb2 as pb
from ..client.routing import Attempts
from ..errors import UnknownSession, UsageError

AnyClient = sync.Client | aio.AsyncClient

_THREADS = 16


class Cluster:
    """A blocking client gets its own threads, so that an outage does not fill the loop's default executor."""

    def __init__(self, client: AnyClient) -> None:
        if not isinstance(client, AnyClient):
            raise UsageError(f"`rekindle.sql` needs a `Client` or `AsyncClient`, but got a `{type(client).__name__}`")
        self._client = client
        self._threads = ThreadPoolExecutor(_THREADS, "rekindle-relay")

    async def start(self, request: pb.AppStartRequest) -> bool:
        """Starts a session, or returns False if one has its id."""
        reply: pb.AppStartReply = await self._call("Start", request)
        return reply.created

    async def find(self, id: str) -> pb.AppSession | None:
        """Returns the session with this id, if the cluster has one."""
        try:
            session: pb.AppSession = await self._call("Get", pb.AppGetRequest(id=id))
        except UnknownSession:
            return None
        return session

    async def _call(self, method: str, request: Any) -> Any:
        arguments = Attempts(self._client._router), method, request
        if isinstance(self._client, aio.AsyncClient):
            return await aio._call(*arguments)
        return await asyncio.get_running_loop().run_in_executor(self._threads, sync._call, *arguments)
