"""Implements the LangGraph checkpointer for the graphs that the code of a node or tool invokes, so that they resume where they stopped.

They are recorded with the node's steps. When the node starts again, after an answer or a crash, LangGraph resumes those
graphs as it does with any checkpointer. A graph waits at each checkpoint until a step has recorded it.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Generator, Iterator, Sequence
from concurrent.futures import Future
from typing import Any

from langchain_core.runnables import RunnableConfig
from langgraph._internal._constants import CONF, CONFIG_KEY_CHECKPOINTER, CONFIG_KEY_RESUMING, ERROR, INTERRUPT, RESUME
from langgraph.checkpoint.base import BaseCheckpointSaver, CheckpointTuple, empty_checkpoint
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.pregel._loop import PregelLoop

from ..ai import steps
from ..codecs import LOGGED_BYTES
from ..errors import UsageError
from . import values
from .values import SERIALIZER

_BLOCKED_LOOP_SECONDS = 10

Place = tuple[str, str, str]
"""The namespace, checkpoint and task of an `interrupt`."""


class _NoCheckpoint:
    def result(self) -> None:
        pass

    def __await__(self) -> Generator[None, None, None]:
        yield from ()


# With `durability="sync"`, LangGraph waits for this attribute, which a graph with `checkpointer=False` never sets.
setattr(PregelLoop, "_put_checkpoint_fut", _NoCheckpoint())  # noqa: B010


class Checkpoints:
    """Writes to the session's copy of the thread, if there is one, and keeps a log for the journal."""

    def __init__(self, name: str, config: RunnableConfig, namespace: str) -> None:
        own = config[CONF].get(CONFIG_KEY_CHECKPOINTER)
        self.saver = own if isinstance(own, InMemorySaver) else InMemorySaver(serde=SERIALIZER)
        self.namespace = namespace
        """Task ids are random, so after a replay this is the node's namespace in the run that was recorded."""
        self.pending_tools: dict[str, list[str]] = {}
        """The tools that each graph that has started is about to call."""
        self.places: dict[str, Place] = {}
        """By the id of an interrupt."""
        self.loss = ""
        """Why the log is incomplete."""
        self._name = name
        self._thread = str(config[CONF].get("thread_id", ""))
        self._parents = config[CONF].get("checkpoint_map", {})
        self._alias = self.address(f"{namespace}|alias")
        self._log: list[tuple[Any, ...]] = []
        self._logged_bytes = 0
        self._lists: dict[tuple[str, str], list[Any]] = {}
        self._lock = threading.Lock()
        if config[CONF].get(CONFIG_KEY_RESUMING) and (alias := self.saver.get_tuple(self._alias)):
            self.namespace = str(alias.metadata.get("namespace"))

    def address(self, namespace: str, checkpoint: str | None = None) -> RunnableConfig:
        """The configuration under which `saver` has a checkpoint."""
        return {"configurable": {"thread_id": self._thread, "checkpoint_ns": namespace, "checkpoint_id": checkpoint}}

    def put(self, namespace: str, parent: str | None, checkpoint: Any, metadata: Any, versions: Any) -> None:
        """Saves a checkpoint. The log has only the channels that changed, and the new items of their lists."""
        with self._lock:
            channels = checkpoint["channel_values"]
            self.pending_tools[namespace] = values.pending_tools(channels)
            try:
                self.saver.put(self.address(namespace, parent), checkpoint, metadata, versions)
                changed = {it: self._shrink((namespace, it), channels[it]) for it in versions if it in channels}
                self._append("put", namespace, parent, [{**checkpoint, "channel_values": changed}, metadata, versions])
            except TypeError as error:
                self._lose(str(error))

    def put_writes(self, place: Place, writes: Sequence[tuple[str, Any]], path: str) -> None:
        """Saves the writes of a task."""
        namespace, checkpoint, task = place
        with self._lock:
            for interrupt in (it for channel, value in writes if channel == INTERRUPT for it in value):
                # The innermost graph reports it first.
                self.places.setdefault(interrupt.id, place)
            # The text of an exception may quote a credential.
            writes = [(channel, type(it).__name__ if channel == ERROR else it) for channel, it in writes]
            try:
                self.saver.put_writes(self.address(namespace, checkpoint), writes, task, path)
                self._append("writes", namespace, checkpoint, [writes, task, path])
            except TypeError as error:
                self._lose(str(error))

    def answer(self, place: Place, answers: list[Any]) -> None:
        """Stores what the calls of `interrupt` in a task return."""
        namespace, checkpoint, task = place
        self.saver.put_writes(self.address(namespace, checkpoint), [(RESUME, answers)], task)

    def take(self) -> dict[str, Any] | None:
        """The log since the last call."""
        with self._lock:
            log, self._log, self._logged_bytes = self._log, [], 0
            tools = dict(self.pending_tools)
            return {"namespace": self.namespace, "log": log, "tools": tools, "loss": self.loss} if tools else None

    def repeat(self, notes: dict[str, Any]) -> None:
        """Applies the result of `take`."""
        self.pending_tools, self.loss = dict(notes["tools"]), notes["loss"]
        # A namespace without a task id is that of `checkpointer=True`, which later runs read.
        if any(":" not in namespace for namespace in self.pending_tools):
            self.check_complete()
        if notes["namespace"] != self.namespace:
            self.namespace = notes["namespace"]
            alias: Any = {"namespace": self.namespace, "parents": self._parents}
            self.saver.put(self._alias, empty_checkpoint(), alias, {})
        for kind, namespace, checkpoint_id, body in notes["log"]:
            address, arguments = self.address(namespace, checkpoint_id), SERIALIZER.loads_typed(body)
            if kind == "writes":
                self.saver.put_writes(address, *arguments)
                continue
            checkpoint, metadata, versions = arguments
            changed = checkpoint["channel_values"].items()
            checkpoint["channel_values"] = {name: self._expand((namespace, name), *it) for name, it in changed}
            metadata["parents"] = metadata.get("parents", {}) | self._parents
            self.saver.put(address, checkpoint, metadata, versions)

    def check_complete(self) -> None:
        """Raises `UsageError` if the graphs cannot resume."""
        if self.loss:
            raise UsageError(self.loss)

    def _lose(self, cause: str) -> None:
        self.loss = (
            f"a graph that `{self._name}` invokes cannot resume after an interrupt or a crash, because its state "
            f"cannot be saved: {cause}"
        )
        steps.warn(self.loss)

    def _append(self, kind: str, namespace: str, checkpoint: str | None, arguments: list[Any]) -> None:
        body = SERIALIZER.dumps_typed(arguments)
        self._logged_bytes += len(body[1])
        if self._logged_bytes > LOGGED_BYTES // 2:
            self._lose(f"it grew by more than {LOGGED_BYTES // 2} bytes in one step")
        if not self.loss:
            self._log.append((kind, namespace, checkpoint, body))

    def _shrink(self, channel: tuple[str, str], value: Any) -> tuple[int | None, Any]:
        if type(value) is not list:
            return None, value
        before, items = self._lists.get(channel, []), [list(SERIALIZER.dumps_typed(item)) for item in value]
        self._lists[channel] = items
        kept = len(before) if items[: len(before)] == before else 0
        return kept, items[kept:]

    def _expand(self, channel: tuple[str, str], kept: int | None, value: Any) -> Any:
        if kept is None:
            return value
        self._lists[channel] = self._lists.get(channel, [])[:kept] + value
        return [SERIALIZER.loads_typed(item) for item in self._lists[channel]]


class Gate:
    """Holds graphs, which may run in threads, between two steps."""

    def __init__(self, is_enabled: bool) -> None:
        self.is_enabled = is_enabled
        self.is_closed = False
        self._loop = asyncio.get_running_loop()
        self._thread = threading.current_thread()
        self.reached: asyncio.Future[None] = self._loop.create_future()
        self._arrived: list[Future[None]] = []
        self._recorded: list[Future[None]] = []

    def end_step(self) -> None:
        """The step's record covers the graphs that have arrived so far."""
        self._recorded, self._arrived, self.reached = self._arrived, [], self._loop.create_future()

    def begin_step(self) -> None:
        """Lets those graphs continue."""
        while self._recorded:
            if (passed := self._recorded.pop()).set_running_or_notify_cancel():
                passed.set_result(None)

    def close(self) -> None:
        """Ends the graphs at their next checkpoints."""
        self.is_closed = True
        for passed in (*self._arrived, *self._recorded):
            passed.cancel()

    def note_blocking_call(self) -> None:
        """While a coroutine is in a graph's `invoke`, no step can end."""
        self.is_enabled &= threading.current_thread() is not self._thread

    async def wait(self) -> None:
        """Returns in the next step."""
        if threading.current_thread() is not self._thread:
            await asyncio.to_thread(self.block)
        elif self.is_enabled:
            passed: Future[None] = Future()
            self._arrive(passed)
            await asyncio.wrap_future(passed)

    def block(self) -> None:
        """Like `wait`, in a thread."""
        if not self.is_enabled:
            return
        passed: Future[None] = Future()
        responds = threading.Event()
        self._loop.call_soon_threadsafe(self._arrive, passed)
        self._loop.call_soon_threadsafe(responds.set)
        # The event loop may be waiting for this thread, as in a graph's `batch`.
        if responds.wait(_BLOCKED_LOOP_SECONDS):
            passed.result()
        else:
            self.is_enabled = False

    def _arrive(self, passed: Future[None]) -> None:
        self._arrived.append(passed)
        if self.is_closed:
            passed.cancel()
        elif not self.reached.done():
            self.reached.set_result(None)


class Saver(BaseCheckpointSaver[Any]):
    """The checkpointer of one run of the node's code."""

    def __init__(self, checkpoints: Checkpoints, gate: Gate, is_resuming: bool) -> None:
        super().__init__(serde=checkpoints.saver.serde)
        self._checkpoints = checkpoints
        self._gate = gate
        self._is_resuming = is_resuming
        """The outer graph resumes a thread."""
        self._sources: dict[str, str] = {}

    def with_allowlist(self, extra_allowlist: Any) -> Saver:
        self._checkpoints.saver.serde = self._checkpoints.saver.with_allowlist(extra_allowlist).serde
        return self

    def get_next_version(self, current: Any, channel: None) -> Any:
        return self._checkpoints.saver.get_next_version(current, channel)

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        self._gate.note_blocking_call()
        saved, must_wait = self._load(config)
        if must_wait:
            self._gate.block()
        return saved

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        saved, must_wait = self._load(config)
        if must_wait:
            await self._gate.wait()
        return saved

    def put(self, config: RunnableConfig, checkpoint: Any, metadata: Any, new_versions: Any) -> RunnableConfig:
        if self._save(config, checkpoint, metadata, new_versions):
            self._gate.block()
        return self._checkpoints.address(config[CONF]["checkpoint_ns"], checkpoint["id"])

    async def aput(self, config: RunnableConfig, checkpoint: Any, metadata: Any, new_versions: Any) -> RunnableConfig:
        if self._save(config, checkpoint, metadata, new_versions):
            await self._gate.wait()
        return self._checkpoints.address(config[CONF]["checkpoint_ns"], checkpoint["id"])

    def put_writes(self, config: RunnableConfig, writes: Any, task_id: str, task_path: str = "") -> None:
        if not self._gate.is_closed:
            place = config[CONF]["checkpoint_ns"], config[CONF]["checkpoint_id"], task_id
            self._checkpoints.put_writes(place, writes, task_path)

    async def aput_writes(self, config: RunnableConfig, writes: Any, task_id: str, task_path: str = "") -> None:
        self.put_writes(config, writes, task_id, task_path)

    def list(self, config: RunnableConfig | None, **options: Any) -> Iterator[CheckpointTuple]:
        return self._checkpoints.saver.list(config and self._address(config), **options)

    async def alist(self, config: RunnableConfig | None, **options: Any) -> AsyncIterator[CheckpointTuple]:
        for saved in self.list(config, **options):
            yield saved

    def get_transcript(self, *, config: RunnableConfig, ref: Any) -> Any:
        return self._checkpoints.saver.get_transcript(config=self._address(config), ref=ref)

    async def aget_transcript(self, *, config: RunnableConfig, ref: Any) -> Any:
        return self.get_transcript(config=config, ref=ref)

    def _address(self, config: RunnableConfig) -> RunnableConfig:
        return self._checkpoints.address(config[CONF].get("checkpoint_ns", ""), config[CONF].get("checkpoint_id"))

    def _load(self, config: RunnableConfig) -> tuple[CheckpointTuple | None, bool]:
        namespace, started = config[CONF].get("checkpoint_ns", ""), self._checkpoints.pending_tools
        saved = self._checkpoints.saver.get_tuple(self._address(config))
        if saved is None or namespace in started:
            return saved, False
        if not self._is_resuming:
            # The checkpoint is from an earlier run of the thread. Resuming it would ignore the graph's input.
            config[CONF][CONFIG_KEY_RESUMING] = False
            return saved, False
        started[namespace] = values.pending_tools(saved.checkpoint["channel_values"])
        return saved, bool(started[namespace])

    def _save(self, config: RunnableConfig, checkpoint: Any, metadata: Any, versions: Any) -> bool:
        """Returns whether the graph has done work, or is about to call tools."""
        if self._gate.is_closed:
            return True
        namespace = config[CONF]["checkpoint_ns"]
        self._checkpoints.put(namespace, config[CONF].get("checkpoint_id"), checkpoint, metadata, versions)
        previous, self._sources[namespace] = self._sources.get(namespace), metadata.get("source")
        if self._checkpoints.pending_tools[namespace]:
            return True
        return "input" not in (previous, metadata.get("source")) and not self._checkpoints.loss
