"""Offers the messages that the role's protocol lets it send as tools to a Pydantic AI agent."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Iterable, Mapping
from typing import Any

from pydantic_ai import RunContext, ToolDefinition
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.exceptions import ToolFailed
from pydantic_ai.models import ModelRequestContext
from pydantic_ai.toolsets import AbstractToolset, ToolsetTool
from pydantic_core import SchemaValidator, core_schema

from ..ai.protocol_tools import MessageTools, Refused

_ANY_ARGUMENTS = SchemaValidator(core_schema.any_schema())


class ProtocolTools(AbstractCapability[Any]):
    """Gives the model a tool for each message that the role may send now.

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
        self._messages = MessageTools(to, descriptions, exclude)
        self._toolset = _Toolset(self._messages)

    @classmethod
    def get_serialization_name(cls) -> str | None:
        return None

    def get_toolset(self) -> AbstractToolset[Any]:
        return self._toolset

    async def prepare_model_request(
        self, ctx: RunContext[Any], request_context: ModelRequestContext
    ) -> ModelRequestContext:
        """Hides the forbidden tools only on the wire. The framework would end the run over calls of unknown ones."""
        forbidden, parameters = self._messages.forbidden(), request_context.model_request_parameters
        offered = [tool for tool in parameters.function_tools if tool.name not in forbidden]
        request_context.model_request_parameters = dataclasses.replace(parameters, function_tools=offered)
        return request_context


class _Toolset(AbstractToolset[Any]):
    def __init__(self, messages: MessageTools) -> None:
        self._messages = messages

    @property
    def id(self) -> str | None:
        return None

    async def get_tools(self, ctx: RunContext[Any]) -> dict[str, ToolsetTool[Any]]:
        definitions = (
            ToolDefinition(
                name=it.name, description=it.description, parameters_json_schema=it.parameters, sequential=True
            )
            for it in self._messages.tools().values()
        )
        # Only malformed JSON counts as a retry. The run's usage limits bound those.
        return {
            it.name: ToolsetTool(toolset=self, tool_def=it, max_retries=sys.maxsize, args_validator=_ANY_ARGUMENTS)
            for it in definitions
        }

    async def call_tool(
        self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: ToolsetTool[Any]
    ) -> Any:
        try:
            return await self._messages.call(name, tool_args)
        except Refused as refusal:
            raise ToolFailed(str(refusal)) from None
