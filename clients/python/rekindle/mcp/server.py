"""The MCP server, over standard input and output or streamable HTTP."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import socket
import sys
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, cast

import uvicorn
from mcp import MCPError, types
from mcp.server.context import ServerRequestContext
from mcp.server.lowlevel import NotificationOptions, Server
from mcp.server.models import InitializationOptions
from mcp.server.stdio import stdio_server
from mcp.server.subscriptions import InMemorySubscriptionBus, ListenHandler, ToolsListChanged
from starlette.datastructures import Headers
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

from .. import __version__
from ..client.aio import AsyncClient
from ..errors import Forbidden, RekindleError, Unauthenticated, UsageError
from . import tools
from .app import AppSubject
from .role import RoleSubject
from .tools import Subject

Request = ServerRequestContext[Any, Any]

_MAX_CALLERS = 256
_REWATCH_INTERVAL = 5.0


def serve(session: str | None, role: str | None, app: str | None, http: str | None) -> None:
    """Runs until the client disconnects or, over HTTP, until a signal arrives."""

    def subject(client: AsyncClient) -> Subject:
        return AppSubject(client, app) if app is not None else RoleSubject(client, session or "", role or "")

    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(_serve_stdio(subject) if http is None else _serve_http(subject, http))


class _Caller:
    """One MCP client, with its own connection to the cluster."""

    def __init__(self, subject: Callable[[AsyncClient], Subject], token: str | None) -> None:
        self._client = AsyncClient(token=token)
        self.subject = subject(self._client)
        self._bus = InMemorySubscriptionBus()
        self.listen = ListenHandler(self._bus)
        self._session: Any = None
        self._watching: asyncio.Task[None] | None = None

    async def start(self) -> None:
        await self.subject.check()
        self._watching = asyncio.create_task(self._watch())

    async def close(self) -> None:
        if self._watching is not None:
            self._watching.cancel()
        await self._client.close()

    def note(self, request: Request) -> None:
        """Before the protocol had subscriptions, notifications went to the session."""
        if request.protocol_version not in types.version.MODERN_PROTOCOL_VERSIONS:
            self._session = request.session

    async def announce(self) -> None:
        await self._bus.publish(ToolsListChanged())
        if self._session is not None:
            # The client may have gone.
            with contextlib.suppress(Exception):
                await self._session.send_tool_list_changed()

    async def _watch(self) -> None:
        while True:
            try:
                await self.subject.next_change()
                await self.announce()
            except RekindleError as error:
                print(f"warning: cannot watch the session: {error}", file=sys.stderr)
                if isinstance(error, Unauthenticated | Forbidden | LookupError):
                    return
                await asyncio.sleep(_REWATCH_INTERVAL)


class _Server(Server[Any]):
    def __init__(self, instructions: str, caller: Callable[[Request], _Caller]) -> None:
        self._caller = caller
        super().__init__(
            "rekindle",
            version=__version__,
            instructions=instructions,
            on_list_tools=self._list_tools,
            on_call_tool=self._call_tool,
            on_subscriptions_listen=self._listen,
        )

    def create_initialization_options(self, *_: Any, **__: Any) -> InitializationOptions:
        return super().create_initialization_options(NotificationOptions(tools_changed=True))

    async def _listen(self, request: Request, params: types.SubscriptionsListenRequestParams) -> Any:
        return await self._caller(request).listen(request, params)

    async def _list_tools(self, request: Request, _params: object) -> types.ListToolsResult:
        caller = self._caller(request)
        caller.note(request)
        try:
            return types.ListToolsResult(tools=await caller.subject.tools())
        except RekindleError as error:
            raise MCPError(types.INTERNAL_ERROR, str(error)) from None

    async def _call_tool(self, request: Request, params: types.CallToolRequestParams) -> types.CallToolResult:
        caller = self._caller(request)
        caller.note(request)
        try:
            result = await caller.subject.call(params.name, params.arguments or {})
        except RekindleError as error:
            return types.CallToolResult(content=[types.TextContent(type="text", text=str(error))], is_error=True)
        if "sent" in result:
            await caller.announce()
        return types.CallToolResult(content=[types.TextContent(type="text", text=tools.text(result))])


async def _serve_stdio(subject: Callable[[AsyncClient], Subject]) -> None:
    caller = _Caller(subject, None)
    try:
        await caller.start()
        server = _Server(caller.subject.instructions, lambda _: caller)
        async with stdio_server() as (reader, writer):
            await server.run(reader, writer, server.create_initialization_options())
    finally:
        await caller.close()


async def _serve_http(subject: Callable[[AsyncClient], Subject], address: str) -> None:
    host, _, port = address.rpartition(":")
    if not ipaddress.ip_address(host.strip("[]")).is_loopback:
        raise UsageError(f"--http {address} would send tokens without TLS; use a loopback address behind a TLS proxy")
    # A request acts with its own token, never with the credentials of this process.
    for name in ("REKINDLE_TOKEN_FILE", "REKINDLE_SECRET_FILE"):
        os.environ.pop(name, None)
    async with AsyncClient() as anonymous:
        probe = subject(anonymous)
        with contextlib.suppress(Unauthenticated):
            await probe.check()
    try:
        family = socket.AF_INET6 if host.startswith("[") else socket.AF_INET
        listener = socket.create_server((host.strip("[]"), int(port)), family=family)
    except OSError as error:
        raise UsageError(f"cannot listen on {address}: {error.strerror}") from None
    server = _Server(probe.instructions, lambda request: cast(Any, request.request).scope["rekindle.caller"])
    # The SDK's defaults for loopback refuse requests with a foreign `Host` or `Origin`.
    app = _Authentication(server.streamable_http_app(), subject)
    print(f"serving MCP at http://{host}:{listener.getsockname()[1]}/mcp", file=sys.stderr, flush=True)
    await uvicorn.Server(uvicorn.Config(app, log_level="warning", timeout_graceful_shutdown=1)).serve([listener])


class _Authentication:
    """Finds the caller of a request. The cluster checks its token, now and with each later call."""

    def __init__(self, app: ASGIApp, subject: Callable[[AsyncClient], Subject]) -> None:
        self._app = app
        self._subject = subject
        self._callers: OrderedDict[tuple[str, str], _Caller] = OrderedDict()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            try:
                scope["rekindle.caller"] = await self._find(Headers(scope=scope))
            except RekindleError as error:
                status = 401 if isinstance(error, Unauthenticated) else 403 if isinstance(error, Forbidden) else 502
                headers = {"www-authenticate": "Bearer"} if status == 401 else {}
                return await PlainTextResponse(str(error), status, headers)(scope, receive, send)
        await self._app(scope, receive, send)

    async def _find(self, headers: Headers) -> _Caller:
        scheme, _, token = headers.get("authorization", "").partition(" ")
        key = (token.strip() if scheme.lower() == "bearer" else "", headers.get("mcp-session-id", ""))
        if key not in self._callers:
            caller = _Caller(self._subject, key[0] or None)
            try:
                await caller.start()
            except BaseException:
                await caller.close()
                raise
            if self._callers.setdefault(key, caller) is not caller:
                await caller.close()
        self._callers.move_to_end(key)
        caller = self._callers[key]
        if len(self._callers) > _MAX_CALLERS:
            await self._callers.popitem(last=False)[1].close()
        return caller
