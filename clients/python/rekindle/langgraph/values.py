"""Encodes what LangGraph nodes write to the graph's state, so that a step can record it, and keeps message ids the same on replay."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from langchain_core.messages import AIMessage, BaseMessage, ToolMessage
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer

from ..ai import steps
from ..codecs import exact
from ..errors import PayloadError

SERIALIZER = JsonPlusSerializer(allowed_msgpack_modules=True)

Writes = list[tuple[str, Any]]


class Serialized(NamedTuple):
    """A value in LangGraph's encoding."""

    kind: str
    body: bytes


def encode(value: Any) -> Any:
    """Returns what a step can record. LangGraph's encoding covers `Send`, but turns tuples into lists, so it is second."""
    try:
        exact.encode(value)
    except PayloadError as refusal:
        try:
            return Serialized(*SERIALIZER.dumps_typed(value))
        except TypeError:
            raise refusal from None
    return value


def decode(record: Any) -> Any:
    """The inverse of `encode`."""
    return SERIALIZER.loads_typed(record) if isinstance(record, Serialized) else record


def messages_of(state: Any) -> list[Any]:
    """The conversation in a graph's state, if it has one."""
    messages = state.get("messages") if isinstance(state, dict) else getattr(state, "messages", state)
    return messages if isinstance(messages, list) else []


def pending_tools(channels: Mapping[str, Any]) -> list[str]:
    """The tools that a model has called in the last message of a channel, and that have no results yet."""
    names = []
    for value in channels.values():
        answered = set()
        for message in reversed(value) if isinstance(value, list) else ():
            if not isinstance(message, ToolMessage):
                calls = message.tool_calls if isinstance(message, AIMessage) else []
                names += [call["name"] for call in calls if call["id"] not in answered]
                break
            answered.add(message.tool_call_id)
    return names


async def with_recorded_ids(writes: Writes) -> Writes:
    """A message that the role builds has a random id, so a recorded `RemoveMessage` would not find it on replay."""

    def items(value: Any) -> list[Any]:
        return value if isinstance(value, list) else [value]

    own = [id for _, value in writes for item in items(value) if (id := _message_id(item)) is not None]
    if not own:
        return writes

    async def record() -> list[str]:
        return own

    ids = iter(await steps.run("message_ids", record, {"idempotent": True, "readonly": True}, len(own)))

    def rename(item: Any) -> Any:
        if _message_id(item) is None:
            return item
        return item | {"id": next(ids)} if isinstance(item, dict) else item.model_copy(update={"id": next(ids)})

    return [(to, list(map(rename, value)) if isinstance(value, list) else rename(value)) for to, value in writes]


def _message_id(item: Any) -> str | None:
    if isinstance(item, dict) and "content" in item and isinstance(item.get("id"), str):
        return str(item["id"])
    return item.id if isinstance(item, BaseMessage) else None
