"""Builds the previews of a graph node's state, writes and model calls that the session's timeline shows."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from langchain_core.messages import BaseMessage
from langgraph.types import Send

from ..ai.failures import text_mask
from ..ai.timeline import Message, Preview, model_call, records_prompts, text_of
from . import values
from .listener import Listener

_ROLES = {"human": "user", "ai": "assistant", "AIMessageChunk": "assistant"}
_STATE_MESSAGES = 2
_DEPTH = 4


class TaskPreview(Preview):
    """A node's prompt is known only when it has run. Until then, the end of its conversation stands for it."""

    def __init__(self, input: Any, listener: Callable[[], Listener]) -> None:
        self._input = input
        self._listener = listener

    def request(self, argument: Any) -> Any:
        return self._input

    def start(self, argument: Any) -> str:
        # The rest of the state may hold credentials.
        messages = values.messages_of(self._input)
        if messages and records_prompts():
            return text_mask()(super().start(_readable(messages[-_STATE_MESSAGES:])))
        return super().start(argument)

    def end(self, result: Any) -> str:
        outcome, value = result[0], values.decode(result[1])
        if outcome == "continued":
            value = "an invoked graph has reached a checkpoint"
        elif outcome != "returned":
            value = {outcome: value}
        elif isinstance(value, list) and all(isinstance(write, tuple | list) for write in value):
            value = {channel: written for channel, written in value if not channel.startswith("branch:")}
        shown, listener = super().end(_readable(value)), self._listener()
        if not listener.usage or listener.last_call is None:
            return shown
        (prompt, reply), counted = listener.last_call, [usage for _, usage in listener.usage if usage]
        tokens = {key: sum(usage[key] for usage in counted) for key in ("input_tokens", "output_tokens") if counted}
        model, messages = listener.usage[-1][0], list(map(_message, prompt))
        return model_call(model, messages, _message(reply), result=shown, calls=len(listener.usage), **tokens)


def _message(message: BaseMessage) -> Message:
    calls = [(call["name"], call["args"]) for call in getattr(message, "tool_calls", ())]
    return Message(_ROLES.get(message.type, message.type), text_of(message.content), calls)


def _readable(value: Any, depth: int = 0) -> Any:
    if isinstance(value, BaseMessage):
        role, text, calls = _message(value)
        return {role: text, "calls": calls} if calls else {role: text}
    if isinstance(value, Send):
        return {value.node: _readable(value.arg, depth + 1)}
    if isinstance(value, dict) and depth < _DEPTH:
        return {key: _readable(item, depth + 1) for key, item in value.items()}
    return [_readable(item, depth + 1) for item in value] if isinstance(value, list) and depth < _DEPTH else value
