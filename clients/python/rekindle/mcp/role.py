"""Lets an MCP client play an external role. Its tools are the messages that the protocol allows now."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from mcp import types

from .. import schemas
from ..client import apps_pb2 as pb
from ..client import feeds, messages
from ..client.aio import AsyncClient, _follow
from ..client.models import Question
from ..errors import InvalidRequest, StaleQuestion
from . import tools

_REPLY_TIMEOUT = 10.0
_MAX_POLL_INTERVAL = 0.5


@dataclass(frozen=True)
class _View:
    """The role at one moment."""

    session: pb.AppSession
    question: Question | None
    allowed: dict[str, tuple[pb.AppAllowedMessage, schemas.Schema | None]]
    """By the tool's name."""

    @property
    def number(self) -> int | None:
        return None if self.question is None else self.question.number

    @property
    def identity(self) -> tuple[object, ...]:
        return self.number, *self.allowed

    @property
    def question_id(self) -> str | None:
        """Unlike the number, it cannot be predicted from the previous question or from another session."""
        if self.question is None:
            return None
        identity = (self.session.id, self.session.started_ms, self.question.role, self.number)
        return "q" + hashlib.blake2b(repr(identity).encode(), digest_size=5).hexdigest()

    def received(self) -> dict[str, Any] | None:
        it = self.question
        return None if it is None else {"from": it.sender, "label": it.label, "payload": it.payload}


class _Watch(feeds.Feed[None]):
    method = "Watch"

    def __init__(self, id: str) -> None:
        self.request = pb.AppGetRequest(id=id)

    def read(self, reply: Any) -> Iterator[None]:
        yield None


class RoleSubject:
    """A call names the question that it answers.

    The server cannot know what a model has read: clients share a connection, and refresh the tool list on their own.
    """

    def __init__(self, client: AsyncClient, session: str, role: str) -> None:
        self.instructions = (
            f"You act as `{role}` in the session `{session}`. Each tool sends one message, and the tools change with "
            "the state of the session's protocol. While there are none, it is another party's turn."
        )
        self._client = client
        self._session = session
        self._role = role
        self._announced: tuple[object, ...] | None = None
        self._calling = asyncio.Lock()

    async def check(self) -> None:
        view = await self._look()
        if self._announced is None:
            self._announced = view.identity

    async def tools(self) -> list[types.Tool]:
        view = await self._look()
        answers = f" It answers question {view.question_id}: {tools.text(view.received())}" if view.question else ""
        return [
            types.Tool(
                name=name,
                description=((schema or {}).get("description") or f"Sends `{it.label}` to `{it.to}`.") + answers,
                input_schema=_answer_schema(schema) if view.question else schemas.tool_schema(schema),
            )
            for name, (it, schema) in view.allowed.items()
        ]

    async def call(self, name: str, arguments: dict[str, Any]) -> dict[str, Any]:
        # Two calls must not both pass the check, because the cluster would keep the second for a later state.
        async with self._calling:
            view = await self._look()
            if name not in view.allowed:
                raise InvalidRequest(
                    f"`{name}` is not allowed now and had no effect. {tools.text(self._describe(view))}"
                )
            message, schema = view.allowed[name]
            arguments, key = dict(arguments), _id_argument(schema)
            if arguments.pop(key, None) != view.question_id:
                advice = (
                    f"it may answer a message that you have not seen. Read it, decide again, and pass its id as `{key}`"
                    if view.question
                    else f"the question that `{key}` names is closed"
                )
                raise StaleQuestion(f"`{name}` had no effect, because {advice}. {tools.text(self._describe(view))}")
            payload = tools.payload_of(name, schema, arguments)
            await self._client.session(self._session).signal(self._role, message.label, payload, question=view.number)
            view = await self._next_turn()
            return {"sent": message.label, **self._describe(view)}

    async def next_change(self) -> None:
        async with contextlib.aclosing(_follow(self._client._router, _Watch(self._session))) as changes:
            async for _ in changes:
                if (identity := (await self._look()).identity) != self._announced:
                    self._announced = identity
                    return
        await asyncio.Future()

    async def _next_turn(self) -> _View:
        """Waits a short time for the reply. `Watch` would miss a turn that no question begins."""
        loop = asyncio.get_running_loop()
        deadline, interval = loop.time() + _REPLY_TIMEOUT, 0.01
        while True:
            view = await self._look()
            is_active = view.session.status in (pb.APP_STATUS_RUNNING, pb.APP_STATUS_QUEUED)
            if view.allowed or not is_active or loop.time() > deadline:
                return view
            await asyncio.sleep(interval := min(2 * interval, _MAX_POLL_INTERVAL))

    def _describe(self, view: _View) -> dict[str, Any]:
        question = {"received": view.received(), "question_id": view.question_id}
        return {**tools.describe(view.session), **question, "allowed": list(view.allowed)}

    async def _look(self) -> _View:
        reply: pb.AppAllowed = await tools.rpc(self._client, "Allowed", pb.AppGetRequest(id=self._session))
        externals = [role.name for role in reply.session.roles if role.external]
        if self._role not in externals:
            known = ", ".join(f"`{name}`" for name in externals) or "none"
            raise InvalidRequest(f"session `{self._session}` has no external role `{self._role}`; it has: {known}")
        known_types = json.loads(reply.schemas or "{}").get("types", {})
        allowed = {
            re.sub(r"[^A-Za-z0-9_.-]", "_", message.label) or "send": (message, _schema(message, known_types))
            for message in reply.messages
            if message.role == self._role
        }
        questions = messages.session_info(reply.session).questions
        return _View(reply.session, next((it for it in questions if it.role == self._role), None), allowed)


def _id_argument(payload: schemas.Schema | None) -> str:
    """The name of the argument for the question's id, which differs from the payload's fields."""
    name = "question_id"
    while name in schemas.tool_schema(payload)["properties"]:
        name = f"rekindle_{name}"
    return name


def _answer_schema(payload: schemas.Schema | None) -> schemas.Schema:
    schema, key = schemas.tool_schema(payload), _id_argument(payload)
    # Without `const` or `default`, from which a client could fill in the id of a newer question.
    own = {key: {"type": "string", "description": "The id of the question that you have read and are answering."}}
    return {**schema, "properties": schema["properties"] | own, "required": [*schema.get("required", ()), key]}


def _schema(message: pb.AppAllowedMessage, known: dict[str, schemas.Schema]) -> schemas.Schema | None:
    names = [text.rpartition(":")[2].strip() for text in message.payload]
    parts = [known.get(name) or schemas.json_schema(schemas.payload_type([name], {})) for name in names]
    if len(parts) <= 1:
        return parts[0] if parts else None
    return {"type": "array", "prefixItems": parts, "minItems": len(parts), "maxItems": len(parts)}
