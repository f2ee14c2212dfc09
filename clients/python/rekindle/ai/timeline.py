"""Summarizes the prompts and replies of model calls for the session's timeline, as the JSON previews of worker protocol 2."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from ..worker.scope import current_instance
from ..worker.values import previews
from . import failures

_BYTES = 4096
_MAX_MESSAGES = 12
_MAX_TOOL_CALLS = 8
_NAME_CHARACTERS = 80


class Message(NamedTuple):
    """The text of a message, and the names and arguments of its tool calls."""

    role: str
    text: str
    tool_calls: Sequence[tuple[str, Any]] = ()


class Preview:
    """What the timeline shows of a step. By default, its argument and its result."""

    def request(self, argument: Any) -> Any:
        """What the functions of a `Permit` get."""
        return argument

    def start(self, argument: Any) -> str:
        """Describes the call."""
        return previews.value(argument)

    def end(self, result: Any) -> str:
        """Describes its result."""
        return previews.value(result) if records_prompts() else "<not recorded>"


def records_prompts() -> bool:
    """Whether the running app and workflow allow the texts of conversations in the timeline."""
    instance = current_instance.get()
    return instance is not None and all(
        app.record_prompts and app.settings.get("record_arguments", True)
        for app in (instance._app, instance._app.parent)
        if app is not None
    )


def prompt_text(prompt: Iterable[Message]) -> str:
    """All the text of a prompt, with the arguments of its tool calls."""
    return "\n".join(message.text + "".join(str(arguments) for _, arguments in message.tool_calls) for message in prompt)


def text_of(content: Any) -> str:
    """The text of a message's content. Images and other files appear only by their kind."""
    if content is None or isinstance(content, str):
        return content or ""
    if isinstance(content, list | tuple):
        return "\n".join(map(text_of, content))
    fields = content if isinstance(content, dict) else getattr(content, "__dict__", {})
    texts = (it for key in ("text", "refusal", "content") if isinstance(it := fields.get(key), str))
    return next(texts, f"<{fields.get('type') or type(content).__name__}>")


def model_call(
    model: str | None, prompt: Sequence[Message] | None = None, reply: Message | None = None, **fields: Any
) -> str:
    """Keeps the instructions and the newest messages, and shortens the longest texts until all fit."""
    fields = {"model": model and model[:_NAME_CHARACTERS], **fields}
    fields = {key: value for key, value in fields.items() if value is not None}
    result = fields.pop("result", None)
    if not records_prompts():
        return _dump(fields)
    mask, limit, count = failures.text_mask(), _BYTES, _MAX_MESSAGES

    def shorten(text: str) -> str:
        # The excess completes a credential that the cut would split.
        text = mask(text[: limit + _BYTES])
        return text if len(text) <= limit else text[:limit] + "…"

    while True:
        texts: dict[str, Any] = {} if result is None else {"result": shorten(result)}
        if prompt is not None:
            kept = _newest(prompt, count)
            texts["messages"] = [{"role": shorten(it.role), **_content(it, shorten)} for it in kept]
            texts["omitted"] = len(prompt) - len(kept)
        if reply is not None:
            texts |= {"tool_calls": [], **_content(reply, shorten)}
        if len((dumped := _dump(fields | texts)).encode()) <= _BYTES or not limit:
            return dumped
        if limit <= _BYTES // 8 and count > 2:
            count -= 2
        else:
            limit = limit * 3 // 4


def _newest(prompt: Sequence[Message], count: int) -> Sequence[Message]:
    if len(prompt) > count and prompt[0].role == "system":
        return [prompt[0], *prompt[1 - count :]]
    return prompt[-count:]


def _content(message: Message, shorten: Callable[[str], str]) -> dict[str, Any]:
    calls = [
        {"name": shorten(name), "arguments": shorten(given if isinstance(given, str) else previews.value(given))}
        for name, given in message.tool_calls[:_MAX_TOOL_CALLS]
    ]
    if (more := len(message.tool_calls) - len(calls)) > 0:
        calls.append({"name": "…", "arguments": f"{more} more"})
    return {"text": shorten(message.text), **({"tool_calls": calls} if calls else {})}


def _dump(fields: dict[str, Any]) -> str:
    return json.dumps({"model_call": fields}, ensure_ascii=False, separators=(",", ":"))
