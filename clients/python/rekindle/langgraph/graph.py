"""Rebuilds a compiled graph so that its nodes run as steps. LangGraph's own loop still schedules them."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Any, TypeVar, cast
from uuid import uuid4

from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.runnables import Runnable, RunnableConfig
from langchain_core.tools.base import BaseTool, ToolException, _handle_tool_error
from langgraph._internal._config import patch_configurable
from langgraph._internal._constants import CONF, CONFIG_KEY_READ, CONFIG_KEY_RUNTIME, CONFIG_KEY_SEND, RESUME
from langgraph._internal._runnable import RunnableSeq
from langgraph.channels.delta import DeltaChannel
from langgraph.channels.transcript import TranscriptChannel
from langgraph.constants import START
from langgraph.graph.state import CompiledStateGraph
from langgraph.prebuilt import ToolNode
from langgraph.prebuilt.tool_node import msg_content_output
from langgraph.pregel._messages import ensure_message_ids
from langgraph.pregel._read import DEFAULT_BOUND, PregelNode
from langgraph.pregel._write import ChannelWrite
from langgraph.types import Command

from ..ai import steps
from ..ai.steps import Options
from ..errors import OutcomeUnknown, UsageError
from ..worker.scope import role_context
from . import policies, streams, threads, values
from .tasks import UNDECLARED, Settings, Task
from .untracked import Untracked
from .values import Writes

Graph = TypeVar("Graph", bound=CompiledStateGraph[Any, Any, Any, Any])

_HISTORY_ERROR = "a role does not have the history of a stored thread: read it inside a step"
_PREBUILT_AGENTS = ("langgraph.prebuilt.chat_agent_executor", "langchain.agents.factory")
"""The modules whose nodes only call a model."""


def durable(
    graph: Graph,
    *,
    stream: bool | None = None,
    question: str = "resume",
    nodes: Mapping[str, Options] | None = None,
    tool_step: Options | None = None,
    tools: Mapping[str, Options] | None = None,
) -> Graph:
    """Returns a copy of a compiled `StateGraph` whose nodes run as steps inside a session. Outside, it is unchanged.

    Args:
        graph: It needs no checkpointer. Use its asynchronous methods in a role.
        stream: Whether the text of its models goes to the session's stream. By default it does if a model streams.
            True makes the models stream.
        question: The signal, or the external role, that answers `interrupt`.
        nodes: Step options by a node's name. A crash in a node pauses the session, unless it is `idempotent` or `readonly`.
        tool_step: Step options for the calls of a `ToolNode`. By default a crash in a tool pauses the session.
        tools: Step options by a tool's name, such as `{"search": {"idempotent": True}}`.

    Raises:
        UsageError: `graph` is not a compiled `StateGraph`, or a step option is invalid.
    """
    if not isinstance(graph, CompiledStateGraph):
        raise UsageError(f"`durable` takes the result of `StateGraph.compile()`, not a `{type(graph).__name__}`")
    settings = Settings(
        stream,
        question,
        {name: steps.check_options(own, f"node `{name}`") for name, own in (nodes or {}).items()},
        steps.check_options(tool_step, "`tool_step`"),
        {name: steps.check_options(own, f"tool `{name}`") for name, own in (tools or {}).items()},
    )
    if unknown := settings.nodes.keys() - _node_names(graph):
        raise UsageError(f"`durable`: the graph has no node `{min(unknown)}`")
    return cast(Graph, _rebuild(graph, settings))


def _node_names(graph: CompiledStateGraph[Any, Any, Any, Any]) -> set[str]:
    inner = (node.bound for node in graph.nodes.values() if isinstance(node.bound, CompiledStateGraph))
    return set(graph.nodes).union(*map(_node_names, inner))


def _has_ttl(graph: CompiledStateGraph[Any, Any, Any, Any]) -> bool:
    own = [graph.cache_policy, *(node.cache_policy for node in graph.nodes.values())]
    inner = (node.bound for node in graph.nodes.values() if isinstance(node.bound, CompiledStateGraph))
    return any(policy is not None and policy.ttl is not None for policy in own) or any(map(_has_ttl, inner))


class _DurableNode(PregelNode):
    retry_policy: Any = policies.OutsideRoles()
    timeout: Any = policies.OutsideRoles()


class _DurableGraph(CompiledStateGraph[Any, Any, Any, Any]):
    retry_policy: Any = policies.OutsideRoles()
    step_timeout: Any = policies.OutsideRoles()

    @property
    def cache(self) -> Any:
        cache = vars(self)["cache"]
        return cache if cache is None or role_context() is None else policies.RecordedCache(cache, _has_ttl(self))

    @cache.setter
    def cache(self, cache: Any) -> None:
        vars(self)["cache"] = cache

    @property
    def checkpointer(self) -> Any:
        return threads.in_session(vars(self)["checkpointer"])

    @checkpointer.setter
    def checkpointer(self, saver: Any) -> None:
        vars(self)["checkpointer"] = saver

    def stream(self, *args: Any, **kwargs: Any) -> Iterator[Any]:
        if role_context() is not None:
            raise UsageError("a role is a coroutine: use the graph's `ainvoke` or `astream`")
        return super().stream(*args, **kwargs)

    async def astream(self, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> AsyncIterator[Any]:
        if role_context() is not None:
            config = self._configure(config, kwargs.get("stream_mode") or self.stream_mode)
        items: Any = super().astream(input, config, **kwargs)
        async with threads.loaded(vars(self)["checkpointer"], self.config, config), contextlib.aclosing(items):
            async for item in items:
                yield item

    def _configure(self, config: RunnableConfig | None, stream_mode: Any) -> RunnableConfig | None:
        if threads.is_stored(vars(self)["checkpointer"]):
            _refuse_incremental_channels(self)
        keys = {streams.WANTS_CUSTOM: "custom" in stream_mode, policies.STEP_TIMEOUT: vars(self).get("step_timeout")}
        keys = {key: value for key, value in keys.items() if value}
        return patch_configurable(config, keys) if keys else config

    async def aget_state(self, config: RunnableConfig, **kwargs: Any) -> Any:
        async with threads.loaded(vars(self)["checkpointer"], self.config, config, saves=False):
            return await super().aget_state(config, **kwargs)

    async def abulk_update_state(self, config: RunnableConfig, *args: Any, **kwargs: Any) -> RunnableConfig:
        async with threads.loaded(vars(self)["checkpointer"], self.config, config) as thread:
            updated = await super().abulk_update_state(config, *args, **kwargs)
        if thread is None or thread.saved_id is None or updated[CONF].get("checkpoint_ns"):
            return updated
        return patch_configurable(updated, {"checkpoint_id": thread.saved_id})

    def get_state(self, *args: Any, **kwargs: Any) -> Any:
        self._refuse_if_stored("a role is a coroutine: use the graph's `aget_state`")
        return super().get_state(*args, **kwargs)

    def bulk_update_state(self, *args: Any, **kwargs: Any) -> RunnableConfig:
        self._refuse_if_stored("a role is a coroutine: use the graph's `aupdate_state`")
        return super().bulk_update_state(*args, **kwargs)

    def get_state_history(self, *args: Any, **kwargs: Any) -> Any:
        self._refuse_if_stored(_HISTORY_ERROR)
        return super().get_state_history(*args, **kwargs)

    def aget_state_history(self, *args: Any, **kwargs: Any) -> Any:
        self._refuse_if_stored(_HISTORY_ERROR)
        return super().aget_state_history(*args, **kwargs)

    def _refuse_if_stored(self, problem: str) -> None:
        """The call would see the session's private copy of a thread, which may be empty or out of date."""
        if threads.is_stored(vars(self)["checkpointer"]):
            raise UsageError(problem)


def _refuse_incremental_channels(graph: Any) -> None:
    """Their values are spread over all checkpoints, and a session stores only the last one."""
    remembering = [it for _, it in graph.get_subgraphs(recurse=True) if getattr(it, "checkpointer", None) is True]
    for name, channel in (item for it in (graph, *remembering) for item in it.channels.items()):
        if isinstance(channel, DeltaChannel | TranscriptChannel):
            kind = type(channel).__name__
            raise UsageError(f"a session cannot store the `{kind}` `{name}`: use a reducer, or an `InMemorySaver`")


def _rebuild(graph: CompiledStateGraph[Any, Any, Any, Any], settings: Settings) -> _DurableGraph:
    rebuilt = copy.copy(graph)
    rebuilt.__class__ = _DurableGraph
    rebuilt.nodes = {name: _Node(name, node, settings, graph).build() for name, node in graph.nodes.items()}
    return cast(_DurableGraph, rebuilt)


class _InRole(Runnable[Any, Any]):
    """Runs `durable` in a role, and the original anywhere else."""

    def __init__(self, original: Runnable[Any, Any], durable: Callable[[Any, RunnableConfig], Awaitable[Any]]) -> None:
        self._original = original
        self._durable = durable

    def invoke(self, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> Any:
        return self._original.invoke(input, config, **kwargs)

    async def ainvoke(self, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> Any:
        if role_context() is None or config is None:
            return await self._original.ainvoke(input, config, **kwargs)
        return await self._durable(input, config)


class _Node:
    """A node's step records its writes, which include the decisions of its conditional edges."""

    def __init__(self, name: str, node: PregelNode, settings: Settings, graph: Any) -> None:
        self._name = name
        self._node = node
        self._settings = settings
        self._channels = graph.channels
        self._retry = vars(node)["retry_policy"] or vars(graph)["retry_policy"] or ()

    def build(self) -> PregelNode:
        node, original = self._node.copy({}), self._node.node
        if original is None:
            return node
        inner = self._inner()
        writers = self._node.flat_writers
        if inner is None and node.bound is not DEFAULT_BOUND:
            durable: Runnable[Any, Any] = self._writing(original, is_step=True)
        else:
            has_routers = not all(isinstance(writer, ChannelWrite) for writer in writers)
            durable = self._writing(self._writers(), is_step=has_routers)
            durable = durable if inner is None else RunnableSeq(inner, durable)
        vars(node)["node"] = _InRole(original, partial(self._apply_policies, durable))
        node.__class__ = _DurableNode
        return node

    async def _apply_policies(self, durable: Runnable[Any, Any], input: Any, config: RunnableConfig) -> Any:
        if (timeout := vars(self._node)["timeout"]) is not None:
            config = patch_configurable(config, {policies.TIMEOUT: (self._name, timeout)})
        return await policies.retry(self._retry, partial(durable.ainvoke, input), config)

    def _inner(self) -> Runnable[Any, Any] | None:
        """A subgraph or a `ToolNode` runs in the role, and has a step for each of its nodes or calls."""
        bound = self._node.bound
        if isinstance(bound, CompiledStateGraph):
            return _rebuild(bound, self._settings)
        if not isinstance(bound, ToolNode):
            return None
        tools = copy.copy(bound)
        guarded = copy.copy(bound)
        guarded._tools_by_name = {name: self._guard(tool) for name, tool in bound.tools_by_name.items()}
        vars(tools).update(afunc=tools._afunc, _arun_one=partial(self._call_tool, guarded))
        return tools

    def _guard(self, tool: BaseTool) -> BaseTool:
        """No callback sees the errors that a tool handles by itself."""

        def handle(error: ToolException) -> Any:
            steps.stop_if_lost(error)
            return _handle_tool_error(error, flag=tool.handle_tool_error or None)

        is_guarded = tool.handle_tool_error and not self._tool_options(tool.name).get("idempotent")
        return tool.model_copy(update={"handle_tool_error": handle}) if is_guarded else tool

    def _tool_options(self, name: str) -> Options:
        settings = self._settings
        return {**settings.tool_step, **settings.nodes.get(self._name, {}), **settings.tools.get(name, {})}

    def _writing(self, runnable: Runnable[Any, Any], is_step: bool) -> Runnable[Any, Any]:
        async def write(input: Any, config: RunnableConfig) -> Any:
            if is_step:
                writes = await self._record_writes(runnable, input, config)
            else:
                writes = await _collect_writes(runnable, input, self._channels, config)
                writes = await values.with_recorded_ids(writes) if self._name == START else writes
            config[CONF][CONFIG_KEY_SEND](writes)
            # The stream mode `messages` finds the results of a `ToolNode` in what its writers pass on.
            return input

        return _InRole(runnable, write)

    async def _record_writes(self, runnable: Runnable[Any, Any], input: Any, config: RunnableConfig) -> Writes:
        options, untracked = self._options(input, is_router=runnable is not self._node.node), Untracked(self._channels)

        async def collect(runnable: Runnable[Any, Any], input: Any, own: RunnableConfig) -> Writes:
            writes = untracked.withhold(await _collect_writes(runnable, input, self._channels, own))
            await threads.note_writes(config, untracked.without(writes))
            return writes

        async def look_up(own: RunnableConfig) -> Writes:
            return await collect(self._writers(), await steps.look_up(options, input), own)

        task = Task(self._name, partial(collect, runnable, input), config, self._settings, options, input)
        return untracked.restore(await task.run(steps.digest(untracked.hide(input)), look_up))

    def _writers(self) -> Runnable[Any, Any]:
        writers = self._node.flat_writers
        return writers[0] if len(writers) == 1 else RunnableSeq(*writers)

    def _options(self, input: Any, is_router: bool) -> Options:
        if is_router:
            return {"idempotent": True, "readonly": True}
        own = self._settings.nodes.get(self._name, {})
        is_model = getattr(getattr(self._node.bound, "afunc", None), "__module__", None) in _PREBUILT_AGENTS
        return {"idempotent": not _ends_with_tool_calls(input), UNDECLARED: not (is_model or "idempotent" in own), **own}

    async def _call_tool(self, tools: ToolNode, call: Any, input_type: Any, runtime: Any) -> Any:
        async def invoke(config: RunnableConfig) -> Any:
            # The step records the answers to `interrupt` by itself.
            config = patch_configurable(config, {CONFIG_KEY_SEND: lambda _writes: None})
            own = dataclasses.replace(
                runtime, config=config, stream_writer=config[CONF][CONFIG_KEY_RUNTIME].stream_writer
            )
            return _with_id(await tools._arun_one(call, input_type, own))

        async def look_up(_config: RunnableConfig) -> Any:
            found = await steps.look_up(options, **call["args"])
            if not isinstance(found, ToolMessage | Command):
                content: Any = msg_content_output(found)
                found = ToolMessage(content, name=name, tool_call_id=call["id"])
            return _with_id(found)

        name = call["name"]
        options = self._tool_options(name)
        try:
            task = Task(f"tool.{name}:{call['id']}", invoke, runtime.config, self._settings, options, None, tool=name)
            return await task.run(call["args"], look_up)
        except OutcomeUnknown:
            ctx = role_context()
            assert ctx is not None
            return ToolMessage(
                steps.INTERRUPTED, id=str(ctx.uuid()), name=name, tool_call_id=call["id"], status="error"
            )


def _with_id(result: Any) -> Any:
    """The role would give a tool's message another id in each replay."""
    update = result.update if isinstance(result, Command) else None
    messages = update.get("messages") if isinstance(update, dict) else result
    for message in messages if isinstance(messages, list) else [messages]:
        if isinstance(message, ToolMessage) and message.id is None:
            message.id = str(uuid4())
    return result


async def _collect_writes(
    runnable: Runnable[Any, Any], input: Any, channels: Mapping[str, object], config: RunnableConfig
) -> Writes:
    """Keeps the writes from the graph until they are recorded. Conditional edges read them meanwhile."""
    writes: Writes = []
    read = config[CONF][CONFIG_KEY_READ]
    *scope, task = read.args
    own = {CONFIG_KEY_SEND: writes.extend, CONFIG_KEY_READ: partial(read.func, *scope, task._replace(writes=writes))}
    await runnable.ainvoke(input, patch_configurable(config, own))
    ensure_message_ids(channels, writes)
    return [write for write in writes if write[0] != RESUME]


def _ends_with_tool_calls(state: Any) -> bool:
    """A node that gets such a state probably runs the tools."""
    return any(isinstance(last, AIMessage) and last.tool_calls for last in values.messages_of(state)[-1:])
