"""Defines the LangChain callback handler that observes the models and tools which a graph node calls, possibly from a thread. It streams
their tokens, and collects their errors and token usage for the node's step.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, TypeVar
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler, UsageMetadataCallbackHandler
from langchain_core.messages import AIMessage, BaseMessage
from langchain_core.outputs import ChatGeneration, LLMResult
from langgraph.constants import TAG_NOSTREAM

from ..ai import steps

T = TypeVar("T")


class Listener(BaseCallbackHandler):
    """Collects tokens, errors and usage. `on_tool` gets the name and the metadata of each tool that starts, and returns whether
    a lost reply in it has to end the step.
    """

    run_inline = True

    def __init__(self, on_tool: Callable[[str, dict[str, Any]], bool]) -> None:
        self.errors: list[BaseException] = []
        self.usage: list[tuple[str | None, Any]] = []
        self.last_call: tuple[list[BaseMessage], AIMessage] | None = None
        self._prompts: dict[UUID, list[BaseMessage]] = {}
        self._on_tool = on_tool
        self._guarded_tools: set[UUID] = set()
        self._loop = asyncio.get_running_loop()
        self._tokens: asyncio.Queue[str | None] = asyncio.Queue()

    def on_llm_new_token(self, token: Any, *, chunk: Any = None, tags: list[str] | None = None, **_: Any) -> None:
        text = token if chunk is None else chunk.text
        if text and isinstance(text, str) and TAG_NOSTREAM not in (tags or ()):
            self._loop.call_soon_threadsafe(self._tokens.put_nowait, str(text))

    def on_chat_model_start(self, serialized: Any, messages: list[list[Any]], *, run_id: UUID, **_: Any) -> None:
        self._prompts[run_id] = list(messages[0])

    def on_llm_end(self, response: LLMResult, *, run_id: UUID, **_: Any) -> None:
        generation = next((it for choices in response.generations for it in choices), None)
        if isinstance(message := getattr(generation, "message", None), AIMessage):
            self.last_call = self._prompts.pop(run_id, []), message
            self.usage.append((message.response_metadata.get("model_name"), message.usage_metadata))

    def on_llm_error(self, error: BaseException, **_: Any) -> None:
        self.errors.append(error)

    def on_tool_start(self, serialized: dict[str, Any], input_str: str, *, run_id: UUID, **details: Any) -> None:
        if self._on_tool(serialized.get("name", ""), details.get("metadata") or {}):
            self._guarded_tools.add(run_id)

    def on_tool_error(self, error: BaseException, *, run_id: UUID, **_: Any) -> None:
        if run_id in self._guarded_tools:
            steps.stop_if_lost(error)

    def end_step(self) -> None:
        """Makes `publish` return after the tokens so far."""
        self._loop.call_soon(self._tokens.put_nowait, None)

    async def publish(self) -> None:
        """Sends tokens to the session's stream."""
        while (text := await self._tokens.get()) is not None:
            await steps.stream(text)


class StreamingListener(Listener):
    """LangChain's models use their streaming API if a handler has these methods."""

    def tap_output_aiter(self, run_id: UUID, output: AsyncIterator[T]) -> AsyncIterator[T]:
        return output

    def tap_output_iter(self, run_id: UUID, output: Iterator[T]) -> Iterator[T]:
        return output


def repeat_usage(handlers: list[Any], usage: list[tuple[str | None, Any]]) -> None:
    """Tells LangChain's usage counters of the model calls that a replay skips."""
    for handler in (it for it in handlers if isinstance(it, UsageMetadataCallbackHandler)):
        for model, tokens in usage:
            message = AIMessage("", usage_metadata=tokens, response_metadata={"model_name": model})
            handler.on_llm_end(LLMResult(generations=[[ChatGeneration(message=message)]]))
