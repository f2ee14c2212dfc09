"""Offers the messages that the role's protocol lets it send as tools to an agent of the OpenAI Agents SDK."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any

from agents import FunctionTool
from agents.tool_context import ToolContext

from ..ai.protocol_tools import MessageTools, Refused, Tool
from ..errors import UsageError


class ProtocolTools(FunctionTool):
    """In an agent's `tools`, stands for a tool for each message that the role may send now.

    A call sends the message and returns the replies. Any other call of the role's messages returns an error to the model.

    Args:
        to: Only the messages to these roles, and only their replies. Default: all roles.
        descriptions: By label. Default: the docstring of the payload type.
        exclude: Labels that only the role's code sends.
    """

    def __init__(
        self,
        to: str | Iterable[str] | None = None,
        *,
        descriptions: Mapping[str, str] | None = None,
        exclude: Iterable[str] = (),
    ) -> None:
        super().__init__("protocol_tools", "", {"type": "object", "properties": {}}, _refuse, strict_json_schema=False)
        self._messages = MessageTools(to, descriptions, exclude)

    def expand(self) -> list[FunctionTool]:
        """Includes the forbidden tools, because the SDK would end the run over a call of an unknown one."""
        forbidden = self._messages.forbidden()
        return [MessageTool(self._messages, it, it.name not in forbidden) for it in self._messages.tools().values()]


class MessageTool(FunctionTool):
    """One message. The model sees it only if it `is_offered`."""

    def __init__(self, messages: MessageTools, tool: Tool, is_offered: bool) -> None:
        async def invoke(_context: ToolContext[Any], text: str) -> str:
            try:
                arguments = json.loads(text or "{}")
            except ValueError:
                arguments = None
            try:
                return await messages.call(tool.name, arguments)
            except Refused as refusal:
                return f"Error: {refusal}"

        super().__init__(tool.name, tool.description, tool.parameters, invoke, strict_json_schema=False)
        self.is_offered = is_offered


async def _refuse(_context: ToolContext[Any], _arguments: str) -> str:
    raise UsageError("`ProtocolTools` needs `rekindle.openai_agents.Runner`, in a role")
