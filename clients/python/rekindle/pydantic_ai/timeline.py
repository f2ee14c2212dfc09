"""Formats the prompt and the reply of a Pydantic AI model request as the preview that a session's timeline shows for its step."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from pydantic_ai.durable_exec import ModelRequestParams

from ..ai.timeline import Message, Preview, model_call, prompt_text, text_of
from ..worker.values import previews

_ROLES = {"system-prompt": "system", "user-prompt": "user"}


class ModelPreview(Preview):
    """The result is a response as JSON. That of a stream may be wrapped."""

    def __init__(self, request: ModelRequestParams) -> None:
        self._request = request

    def request(self, argument: Any) -> str:
        return prompt_text(self._prompt(str))

    def start(self, argument: Any) -> str:
        return model_call(self._request.model_id or self._request.run_context.model.model_name, list(self._prompt()))

    def end(self, result: Any) -> str:
        response = result.get("response", result)
        if "parts" not in response:
            return super().end(result)
        tokens = {key: response["usage"].get(key) for key in ("input_tokens", "output_tokens")}
        return model_call(response["model_name"], None, _reply(response["parts"]), **tokens)

    def _prompt(self, show_value: Callable[[Any], str] = previews.value) -> Iterator[Message]:
        messages = self._request.messages
        if instructions := getattr(messages[-1], "instructions", None):
            yield Message("system", instructions)
        for message in messages:
            if message.kind == "response":
                yield _reply([vars(part) for part in message.parts])
                continue
            for part in message.parts:
                content = getattr(part, "content", None)
                is_text = part.part_kind in _ROLES or isinstance(content, str)
                yield Message(_ROLES.get(part.part_kind, "tool"), (text_of if is_text else show_value)(content))


def _reply(parts: list[dict[str, Any]]) -> Message:
    calls = [(part["tool_name"], part["args"]) for part in parts if "args" in part]
    return Message("assistant", "".join(part["content"] for part in parts if part["part_kind"] == "text"), calls)
