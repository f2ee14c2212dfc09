"""Runs a node, a router or a tool call as a step, and turns its `interrupt` into a question."""

from __future__ import annotations

import asyncio
import dataclasses
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from typing import Any, TypeVar
from uuid import UUID

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.runnables import RunnableConfig
from langgraph._internal._config import merge_configs, patch_configurable
from langgraph._internal._constants import CONF, CONFIG_KEY_CHECKPOINTER, CONFIG_KEY_SCRATCHPAD
from langgraph.constants import TAG_NOSTREAM
from langgraph.errors import GraphInterrupt, ParentCommand, is_invalid_resume
from langgraph.pregel._algo import LazyAtomicCounter

from ..ai import questions, steps
from ..ai.failures import is_transient
from ..ai.steps import Options
from ..retry import Retry
from . import values

T = TypeVar("T")

Body = Callable[[RunnableConfig], Awaitable[Any]]


@dataclasses.dataclass(frozen=True)
class Settings:
    """See `durable`."""

    stream: bool | None
    question: str
    nodes: Mapping[str, Options]
    tool_step: Options
    tools: Mapping[str, Options]


async def run(
    name: str, body: Body, config: RunnableConfig, settings: Settings, options: Options, argument: Any
) -> Any:
    """Returns the recorded result of `body`, which runs again from its start after each answer, as in LangGraph."""
    answers: list[Any] = []
    question = None
    while True:
        attempt = _Attempt(body, config, settings.stream, answers)
        if options.get("idempotent") and "retry" not in options:
            own = {**options, "retry": Retry(on=attempt.is_transient_model_error, attempts=10, initial=1)}
        else:
            own = dict(options)
        outcome, record = await steps.run(name, attempt.run, own, [argument, *answers] if answers else argument)
        value = values.decode(record)
        if outcome == "returned":
            return value
        if outcome == "parent":
            raise ParentCommand(value)
        if outcome == "invalid":
            answers.pop()
        else:
            question = value
        answer = None
        # LangGraph takes None for the absence of an answer.
        while answer is None:
            label, answer = await questions.ask(settings.question, question)
            answer = label if answer is None and label != settings.question else answer
        answers.append(answer)


class _Attempt:
    def __init__(self, body: Body, config: RunnableConfig, stream: bool | None, answers: list[Any]) -> None:
        self._body = body
        self._config = config
        self._stream = stream
        self._answers = answers
        self._listener = _Listener()

    def is_transient_model_error(self, error: Exception) -> bool:
        """Other errors are for the node's own `RetryPolicy`."""
        return any(error is it for it in self._listener.errors) and is_transient(error)

    async def run(self) -> tuple[str, Any]:
        listener = self._listener = _StreamingListener() if self._stream else _Listener()
        publishing = None if self._stream is False else asyncio.ensure_future(listener.publish())
        try:
            return "returned", values.encode(await self._body(self._configure(listener)))
        except GraphInterrupt as interrupt:
            return "interrupted", values.encode(interrupt.args[0][0].value)
        except ParentCommand as command:
            return "parent", values.encode(command.args[0])
        except Exception as error:
            if self._answers and is_invalid_resume(error):
                return "invalid", values.encode(None)
            raise
        finally:
            if publishing is not None:
                listener.close()
                await publishing

    def _configure(self, listener: _Listener) -> RunnableConfig:
        """The answers go where a graph that the node invokes finds them too."""
        answers = deque(self._answers)

        def next_answer(consume: bool = False) -> Any:
            return None if not answers else answers.popleft() if consume else answers[0]

        scratchpad = dataclasses.replace(
            self._config[CONF][CONFIG_KEY_SCRATCHPAD],
            resume=[],
            interrupt_counter=LazyAtomicCounter(),
            get_null_resume=next_answer,
        )
        config = patch_configurable(self._config, {CONFIG_KEY_SCRATCHPAD: scratchpad, CONFIG_KEY_CHECKPOINTER: None})
        return merge_configs(config, {"callbacks": [listener]})


class _Listener(BaseCallbackHandler):
    """Collects the tokens and errors of the models that a step calls, possibly from a thread."""

    run_inline = True

    def __init__(self) -> None:
        self.errors: list[BaseException] = []
        self._loop = asyncio.get_running_loop()
        self._tokens: asyncio.Queue[str | None] = asyncio.Queue()

    def on_llm_new_token(self, token: Any, *, chunk: Any = None, tags: list[str] | None = None, **_: Any) -> None:
        text = token if chunk is None else chunk.text
        if text and isinstance(text, str) and TAG_NOSTREAM not in (tags or ()):
            self._loop.call_soon_threadsafe(self._tokens.put_nowait, str(text))

    def on_llm_error(self, error: BaseException, **_: Any) -> None:
        self.errors.append(error)

    def close(self) -> None:
        self._loop.call_soon(self._tokens.put_nowait, None)

    async def publish(self) -> None:
        while (text := await self._tokens.get()) is not None:
            await steps.stream(text)


class _StreamingListener(_Listener):
    """LangChain's models use their streaming API if a handler has these methods."""

    def tap_output_aiter(self, run_id: UUID, output: AsyncIterator[T]) -> AsyncIterator[T]:
        return output

    def tap_output_iter(self, run_id: UUID, output: Iterator[T]) -> Iterator[T]:
        return output
