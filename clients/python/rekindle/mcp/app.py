"""Offers each workflow of an app as an MCP tool. A call starts a session and returns its result, or its id if it takes longer."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import uuid
from typing import Any

from mcp import types

from .. import schemas
from ..client import apps_pb2 as pb
from ..client.aio import AsyncClient
from ..errors import InvalidRequest, SessionError, Timeout
from . import tools

# Below the 60 seconds after which many MCP clients give up on a call.
_RESULT_TIMEOUT = 30.0
_WAIT_TOOL = "wait_for_session"
_WAIT_SCHEMA = {"type": "object", "properties": {"session": {"type": "string"}}, "required": ["session"]}


class AppSubject:
    """A call starts a session and returns its result, or its id if it takes longer."""

    def __init__(self, client: AsyncClient, app: str) -> None:
        self.instructions = f"Each tool starts a workflow of the app `{app}`. A workflow continues if you disconnect."
        self._client = client
        self._app = app

    async def check(self) -> None:
        await self._workflows()

    async def tools(self) -> list[types.Tool]:
        listed = [
            types.Tool(
                name=tool,
                description=workflow.get("description") or f"Runs `{name}`.",
                input_schema=schemas.tool_schema(workflow.get("input")),
            )
            for tool, (name, workflow) in (await self._workflows()).items()
        ]
        waits = "Waits for the result of a workflow that had not finished when its tool returned."
        return [*listed, types.Tool(name=_WAIT_TOOL, description=waits, input_schema=_WAIT_SCHEMA)]

    async def call(self, name: str, arguments: dict[str, Any]) -> dict[str, Any]:
        if name == _WAIT_TOOL:
            id = tools.payload_of(name, _WAIT_SCHEMA, arguments)["session"]
            if (await self._client.session(id).status()).app != self._app:
                raise InvalidRequest(f"`{id}` is not a session of the app `{self._app}`")
            return await self._wait(id)
        workflows = await self._workflows()
        if name not in workflows:
            raise InvalidRequest(f"there is no tool `{name}`; the workflows are {', '.join(workflows)}")
        full_name, workflow = workflows[name]
        uses_default = not arguments and workflow.get("has_default")
        input = None if uses_default else tools.payload_of(name, workflow.get("input"), arguments)
        # A token that is limited to the app may only start sessions whose ids begin with its name.
        handle = await self._client.start(full_name, input, id=f"{self._app}-{uuid.uuid4().hex}")
        return await self._wait(handle.id)

    async def next_change(self) -> None:
        await asyncio.Future()

    async def _wait(self, id: str) -> dict[str, Any]:
        with contextlib.suppress(Timeout):
            try:
                result = await self._client.session(id).result(_RESULT_TIMEOUT, or_paused=True)
            except SessionError as error:
                raise InvalidRequest(str(error)) from None
            return {"session": id, "status": "completed", "result": result}
        return tools.describe(await tools.rpc(self._client, "Get", pb.AppGetRequest(id=id)))

    async def _workflows(self) -> dict[str, tuple[str, dict[str, Any]]]:
        """By the tool's name. Without a schema, as from another SDK, a workflow takes any input or none."""
        reply: pb.AppInterface = await tools.rpc(self._client, "Interface", pb.AppInterfaceRequest(app=self._app))
        known = json.loads(reply.schemas or "{}").get("workflows", {})
        listed: pb.ListAppsReply = await tools.rpc(self._client, "ListApps", pb.ListAppsRequest())
        names = [name for app in listed.apps if app.name == self._app for name in app.revisions[-1].workflows]
        unknown = {"input": {}, "has_default": True}
        return {
            re.sub(r"[^A-Za-z0-9_-]", "_", name.removeprefix(f"{self._app}.")): (name, known.get(name, unknown))
            for name in names or [self._app]
        }
