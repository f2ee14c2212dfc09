"""Formats the prompt and the reply of an OpenAI Agents SDK model call as the preview that a session's timeline shows for its step."""

from __future__ import annotations

from typing import Any

from ..ai.timeline import Message, Preview, model_call, prompt_text, text_of


class ModelPreview(Preview):
    """The result is a response, or the events of a stream."""

    def __init__(self, method: Any, request: dict[str, Any]) -> None:
        model = getattr(method, "__self__", method)
        name = getattr(model, "model", None)
        self._model = name if isinstance(name, str) else type(model).__name__
        self._request = request

    def request(self, argument: Any) -> str:
        return prompt_text(self._prompt())

    def start(self, argument: Any) -> str:
        return model_call(self._model, self._prompt())

    def _prompt(self) -> list[Message]:
        instructions, input = self._request["system_instructions"], self._request["input"]
        prompt = [Message("user", input)] if isinstance(input, str) else list(map(_message, input))
        return [Message("system", instructions), *prompt] if instructions else prompt

    def end(self, result: Any) -> str:
        if isinstance(result, list):
            result = next(event.response for event in reversed(result) if hasattr(event, "response"))
        parts = [_message(item) for item in result.output if item.type != "reasoning"]
        calls = [call for part in parts for call in part.tool_calls]
        tokens = {key: getattr(result.usage, key, None) for key in ("input_tokens", "output_tokens")}
        return model_call(self._model, None, Message("assistant", "".join(it.text for it in parts), calls), **tokens)


def _message(item: Any) -> Message:
    fields = item if isinstance(item, dict) else vars(item)
    kind = fields.get("type", "")
    if "role" in fields:
        return Message(fields["role"], text_of(fields.get("content")))
    if kind.endswith("_call"):
        return Message("assistant", "", [(str(fields.get("name", kind)), fields.get("arguments", ""))])
    return Message("tool", text_of(fields["output"])) if "output" in fields else Message("assistant", f"<{kind}>")
