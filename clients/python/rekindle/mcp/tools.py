"""The interface and the helpers that the MCP servers for an app and for an external role share."""

from __future__ import annotations

import json
from datetime import date, datetime, time
from functools import cache, partial
from typing import Any, Protocol

import jsonschema
from mcp import types
from pydantic import TypeAdapter

from .. import schemas
from ..client import apps_pb2 as pb
from ..client import messages
from ..client.aio import AsyncClient, _call
from ..client.routing import Attempts
from ..codecs import annotated
from ..errors import InvalidRequest, PayloadError


class Subject(Protocol):
    """The tools of one MCP client. A `RekindleError` from a call goes to the model as a tool error."""

    instructions: str

    async def check(self) -> None:
        """Raises the reason why the subject cannot be served with this client's credentials."""

    async def tools(self) -> list[types.Tool]:
        """The tools that may be called now."""

    async def call(self, name: str, arguments: dict[str, Any]) -> dict[str, Any]:
        """Returns the result of a call."""

    async def next_change(self) -> None:
        """Returns when the tools have changed."""


async def rpc(client: AsyncClient, method: str, request: Any) -> Any:
    """Makes a call for which the client has no method."""
    return await _call(Attempts(client._router), method, request)


def payload_of(tool: str, schema: schemas.Schema | None, arguments: dict[str, Any]) -> Any:
    """Checks the arguments here, because a payload that does not decode would fail the role that receives it.

    Raises:
        InvalidRequest: They do not match the schema.
    """
    validator = jsonschema.Draft202012Validator(schemas.tool_schema(schema), format_checker=_formats())
    if error := jsonschema.exceptions.best_match(validator.iter_errors(arguments)):
        raise InvalidRequest(
            f"`{tool}` had no effect, because its arguments are invalid: {error.json_path}: {error.message}"
        )
    try:
        return schemas.tool_payload(schema, arguments)
    except ValueError as problem:
        raise InvalidRequest(f"`{tool}` had no effect, because its arguments are invalid: {problem}") from None


@cache
def _formats() -> jsonschema.FormatChecker:
    """jsonschema skips a format whose optional package is missing, so the decoders check dates and times."""
    checker = jsonschema.FormatChecker()
    for name, cls in (("date", date), ("date-time", datetime), ("time", time)):
        checker.checks(name, raises=(ValueError, PayloadError))(partial(_decodes, cls))
    return checker


def _decodes(cls: type, value: object) -> bool:
    """A schema does not show whether the SDK or pydantic will decode the value, so either may raise."""
    if isinstance(value, str):
        annotated.convert(value, cls)
        TypeAdapter(cls).validate_python(value)
    return True


def describe(session: pb.AppSession) -> dict[str, Any]:
    """A session's status, for a model."""
    info = messages.session_info(session)
    described: dict[str, Any] = {"session": info.id, "status": str(info.status)}
    if info.reason:
        described["reason"] = info.reason
    if info.status == "completed":
        described["result"] = info.result
    return described


def text(value: Any) -> str:
    """Bytes and arrays are shown as Python prints them."""
    return json.dumps(value, default=str, ensure_ascii=False)
