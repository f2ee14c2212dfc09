"""Holds back the events that a step adds to the graph's stream, so that the role gets the same ones in a replay."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from langchain_core.messages import AIMessageChunk
from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import var_child_runnable_config
from langgraph._internal._constants import CONF, CONFIG_KEY_RUNTIME, CONFIG_KEY_STREAM
from langgraph.config import get_config
from langgraph.pregel._messages import StreamMessagesHandler
from langgraph.pregel._tools import StreamToolCallHandler
from langgraph.pregel.protocol import StreamProtocol

from ..ai import steps
from ..errors import PayloadError, UsageError
from . import values

WANTS_CUSTOM = "__rekindle_custom"
"""The key of the configuration that is set if the role reads the stream mode `custom`."""

_UNRECORDED = "a replay cannot repeat the events of `astream_events`: use `astream` with a `stream_mode`"

current: ContextVar[Events | None] = ContextVar("rekindle_stream_events", default=None)


class _Tap:
    """Replaces the `stream` function of a callback handler."""

    def __init__(self, index: int, deliver: Callable[[Any], None]) -> None:
        self._index = index
        self._deliver = deliver

    def __call__(self, chunk: Any) -> None:
        if (events := current.get()) is None:
            self._deliver(chunk)
        else:
            events.hold(self._index, chunk)


class Events:
    """The events of one node or tool call."""

    def __init__(self, config: RunnableConfig, handlers: list[Any]) -> None:
        self._config = config[CONF]
        self._handlers = [it for it in handlers if isinstance(it, StreamMessagesHandler | StreamToolCallHandler)]
        self._has_event_api = any(type(it).__name__ == "_AstreamEventsCallbackHandler" for it in handlers)
        self._held: list[tuple[int | str, Any]] = []
        self._unsaved: list[tuple[int | str, Any]] = []
        self.resumed: set[str] = set()
        """The namespaces of graphs that resume after a crash, and so emit their last values again."""
        for index, handler in enumerate(self._handlers):
            if not isinstance(handler.stream, _Tap):
                handler.stream = _Tap(index, handler.stream)

    def configuration(self) -> dict[str, Any]:
        """The keys that divert the other streams."""

        def write(value: Any) -> None:
            self.hold("custom", (get_config()[CONF]["checkpoint_ns"], "custom", value))

        keys: dict[str, Any] = {}
        if self._config.get(WANTS_CUSTOM):
            keys[CONFIG_KEY_RUNTIME] = self._config[CONFIG_KEY_RUNTIME].override(stream_writer=write)
        if (stream := self._config.get(CONFIG_KEY_STREAM)) is not None:
            keys[CONFIG_KEY_STREAM] = StreamProtocol(lambda chunk: self.hold("subgraphs", chunk), stream.modes)
        return keys

    def hold(self, target: int | str, chunk: Any) -> None:
        """Keeps an event. Consecutive chunks of one message are joined."""
        namespace, mode, payload = chunk
        if mode == "values" and "|".join(namespace) in self.resumed:
            self.resumed.remove("|".join(namespace))
            return
        if mode == "messages":
            message, metadata = payload
            last = self._held[-1][1][2][0] if self._held and self._held[-1][1][1] == mode else None
            if isinstance(last, AIMessageChunk) and isinstance(message, AIMessageChunk) and last.id == message.id:
                self._held.pop()
                message = last + message
            payload = message, dict(metadata)
        self._held.append((target, (namespace, mode, payload)))

    def take(self) -> dict[str, Any] | None:
        """The events since the last call."""
        held, self._held = self._held, []
        problem = _UNRECORDED
        try:
            if not self._has_event_api:
                return {"events": [values.encode(event) for event in held]} if held else None
        except PayloadError as refusal:
            problem = f"a replay cannot repeat an event of the graph's stream: {refusal}"
        steps.warn(problem)
        self._unsaved = held
        return {"problem": problem}

    async def deliver(self, notes: dict[str, Any], is_replayed: bool) -> None:
        """Adds the result of `take` to the stream."""
        if "problem" in notes and is_replayed:
            raise UsageError(notes["problem"])
        events = self._unsaved if "problem" in notes else map(values.decode, notes["events"])
        for target, (namespace, mode, payload) in events:
            if target == "custom":
                token = var_child_runnable_config.set({"configurable": {"checkpoint_ns": namespace}})
                self._config[CONFIG_KEY_RUNTIME].stream_writer(payload)
                var_child_runnable_config.reset(token)
            elif target == "subgraphs":
                self._config[CONFIG_KEY_STREAM]((tuple(namespace), mode, payload))
            else:
                handler = self._handlers[int(target)]
                if isinstance(handler, StreamMessagesHandler) and hasattr(payload[0], "id"):
                    handler.seen.add(payload[0].id)
                handler.stream((tuple(namespace), mode, payload))
        # They reach the stream through the event loop, and precede the node's update.
        await asyncio.sleep(0)
