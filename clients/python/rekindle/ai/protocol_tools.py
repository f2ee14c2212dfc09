"""Offers the messages that a role may send as tools for a language model. A tool call sends one and returns the replies."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from .. import allowed, codecs, schemas
from ..allowed import AllowedMessage
from ..errors import PayloadError, UsageError
from ..worker.replay.run import RoleRun
from ..worker.replay.scope import current_run
from ..worker.scope import role_context
from . import questions, steps


class Refused(Exception):
    """A call was not sent. The message tells the model what it can do instead."""


@dataclass(frozen=True)
class Tool:
    """A message of the role, whether or not the protocol allows it now."""

    name: str
    description: str
    parameters: dict[str, Any]
    message: AllowedMessage


class MessageTools:
    """The messages to some peers. Each call sends one, and returns the replies that the protocol has for it."""

    def __init__(self, to: str | Iterable[str] | None, descriptions: Mapping[str, str] | None, exclude: Iterable[str]):
        self._to = None if to is None else {to} if isinstance(to, str) else set(to)
        self._descriptions = dict(descriptions or {})
        self._exclude = {exclude} if isinstance(exclude, str) else set(exclude)

    def tools(self) -> dict[str, Tool]:
        """By name. Where one label has several payload types, the tool has the type that is allowed now."""
        run = _run()
        position = run.position
        edges = [*(edge for edge in position.edges if edge.sends), *position.sends()]
        if self._to is not None and (unknown := self._to - {edge.peer for edge in edges}):
            raise UsageError(f"`ProtocolTools`: role `{run.start['role']}` never sends to `{min(unknown)}`")
        if unknown := self._exclude - {edge.label for edge in edges}:
            raise UsageError(f"`ProtocolTools`: role `{run.start['role']}` has no message `{min(unknown)}` to exclude")
        own = {(it.peer, it.label): it for it in edges if self._covers(it.peer) and it.label not in self._exclude}
        receivers = Counter(label for _, label in own)
        tools = {}
        for (peer, label), edge in own.items():
            name = label if label and receivers[label] == 1 else f"{label or 'send'}_to_{peer}"
            name = re.sub(r"[^A-Za-z0-9_-]+", "_", name).rstrip("_")
            message = allowed.describe(run.role, edge)
            default = (message.schema or {}).get("description") or f"Sends `{label}` to `{peer}`."
            tools[name] = Tool(
                name, self._descriptions.get(label, default), schemas.tool_schema(message.schema), message
            )
        return tools

    def forbidden(self) -> set[str]:
        """The names of the tools that the protocol does not allow now."""
        now = {(edge.peer, edge.label) for edge in _run().position.sends()}
        return {name for name, tool in self.tools().items() if (tool.message.to, tool.message.label) not in now}

    async def call(self, name: str, arguments: Any) -> str:
        """Sends a message, and returns the replies as JSON.

        Raises:
            Refused: The protocol does not allow the message now, or the arguments do not match its type.
        """
        run, ctx = _run(), role_context()
        assert ctx is not None
        async with questions.conversation():
            tools, forbidden = self.tools(), self.forbidden()
            if name in forbidden:
                others = ", ".join(f"`{other}`" for other in tools if other not in forbidden) or "none of its tools"
                raise Refused(f"`{name}` is not allowed now and had no effect. The protocol now allows: {others}.")
            message, replies = tools[name].message, []
            payload = _payload(name, message, arguments)
            with steps.waiting():
                await ctx.send(message.to, message.label, payload)
                while (senders := run.position.senders(run.position.state)) and all(map(self._covers, senders)):
                    reply = await ctx.receive()
                    replies.append({"from": reply.sender, "label": reply.label, "payload": reply.payload})
        return json.dumps({"sent": message.label, "replies": replies}, default=str, ensure_ascii=False)

    def _covers(self, peer: str) -> bool:
        return self._to is None or peer in self._to


def _run() -> RoleRun:
    run = current_run.get()
    if run is None:
        raise UsageError("`ProtocolTools` needs an agent that runs in a role, and not inside a step")
    return run


def _payload(name: str, message: AllowedMessage, arguments: Any) -> Any:
    try:
        if not isinstance(arguments, dict):
            raise ValueError("they are not a JSON object")
        encoded = codecs.check_size(codecs.encode(schemas.tool_payload(message.schema, arguments)), "the message")
        return codecs.decode(*codecs.join(encoded), message.type)
    except (PayloadError, ValueError) as error:
        raise Refused(f"`{name}` had no effect, because its arguments are invalid: {error}") from None
