"""Defines `Durability`, the Pydantic AI capability that runs an agent's model requests, tools and MCP calls as steps."""

from __future__ import annotations

import copy
from collections.abc import AsyncIterable, AsyncIterator, Callable, Hashable, Mapping
from concurrent.futures import Executor, Future
from datetime import datetime
from typing import Any

from pydantic_ai.agent import AbstractAgent, EventStreamHandler
from pydantic_ai.capabilities import AbstractCapability, WrapRunHandler
from pydantic_ai.durable_exec import (
    JSON_CODEC,
    BaseDurabilityCapability,
    DurabilityEngineSpec,
    ExternalEventWaiter,
    conversation_id_from_run_id,
    replay_scope,
)
from pydantic_ai.messages import AgentStreamEvent, PartDeltaEvent, PartStartEvent, TextPart, TextPartDelta
from pydantic_ai.models import Model, ModelResolutionContext, infer_model
from pydantic_ai.tools import AgentDepsT

from pydantic_ai import Agent, AgentRunResult, DeferredToolRequests, DeferredToolResults, RunContext, ToolDenied

from ..ai import questions, steps
from ..ai.steps import Options
from ..errors import Aborted, PayloadError
from ..worker.replay.scope import current_run
from ..worker.scope import role_context
from .backend import METADATA_KEY, Backend
from .waiter import Waiter


class Durability(BaseDurabilityCapability[AgentDepsT]):
    """Inside a session, runs the agent's model requests, tools and MCP calls as steps. Outside, it changes nothing.

    A tool takes its own step options as `metadata={"rekindle": {"idempotent": True}}`.

    Args:
        stream: Whether the model's text goes to the session's stream. By default it does in a streamed run. True makes
            every run a streamed one.
        approver: The signal, or the external role, that decides on tool calls which need approval. By default the run
            ends with `DeferredToolRequests`.
        model_step: Step options for model requests. By default they are idempotent, and transient errors are retried.
        tool_step: Step options for all tools. By default a crash in a tool pauses the session.
        models: Further model instances that a run may select, by name.
        event_stream_handler: Receives the run's events inside steps, so a replay does not repeat them.
        name: Begins the names of the steps. Default: the agent's name, or `agent`.
    """

    engine_spec = DurabilityEngineSpec(
        engine_name="Rekindle",
        durable_unit_noun="step",
        durable_container_noun="session",
        codec=JSON_CODEC,
        serialization_failure=lambda error: PayloadError(f"the result cannot be saved as JSON: {error}"),
        toolset_lifecycles={"function": "enter-always", "mcp": "enter-in-durable-unit", "dynamic": "enter-never"},
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        tool_config_key=METADATA_KEY,
        cancellation_error_types=(Aborted,),
        _records_unit_failures=True,
    )

    def __init__(
        self,
        *,
        stream: bool | None = None,
        approver: str | None = None,
        model_step: Options | None = None,
        tool_step: Options | None = None,
        models: Mapping[str, Model] | None = None,
        event_stream_handler: EventStreamHandler[AgentDepsT] | None = None,
        name: str | None = None,
    ) -> None:
        super().__init__(models=models, event_stream_handler=event_stream_handler, name=name)
        self._stream = stream
        self._approver = approver
        self._model_step = steps.check_options(model_step, "`model_step`", has_lookup=False)
        self._tool_step = steps.check_options(tool_step, "`tool_step`")

    def for_agent(self, agent: AbstractAgent[AgentDepsT, Any]) -> AbstractCapability[AgentDepsT]:
        if self.name or agent.name:
            return super().for_agent(agent)
        named = copy.copy(self)
        named.name = "agent"
        return named.for_agent(agent)

    @property
    def in_durable_context(self) -> bool:
        return role_context() is not None

    def get_durable_operation_backend(self) -> Backend:
        return Backend(self.name, self.default_model_id, self._model_step, self._tool_step)

    async def resolve_model_id(self, ctx: ModelResolutionContext[AgentDepsT], *, model_id: str) -> Model | None:
        """Builds the agent's own model once. Otherwise each request would make a new client, and a new connection."""
        model = await super().resolve_model_id(ctx, model_id=model_id)
        if model is None and model_id == self.default_model_id:
            self.register_model(model_id, model := infer_model(model_id))
        return model

    def get_default_run_id(self) -> str | None:
        ctx = role_context()
        return None if ctx is None else str(ctx.uuid())

    def get_default_conversation_id(self, run_id: str) -> str | None:
        return conversation_id_from_run_id(run_id) if self.in_durable_context else None

    def get_run_clock(self) -> Callable[[], datetime] | None:
        ctx = role_context()
        return None if ctx is None else ctx.now

    async def durable_sleep(self, seconds: float) -> None:
        ctx = role_context()
        assert ctx is not None
        with steps.waiting():
            await ctx.sleep(max(seconds, 0))

    def external_event_waiter(self) -> ExternalEventWaiter:
        return Waiter(self.name)

    async def wrap_run(self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler) -> AgentRunResult[Any]:
        run = current_run.get()
        if run is None:
            return await super().wrap_run(ctx, handler=handler)
        with replay_scope(), Agent.using_thread_executor(_StepThreads(run.resources.threads)):
            return await super().wrap_run(ctx, handler=handler)

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[AgentDepsT], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        if self._approver is None or not self.in_durable_context:
            return None
        results = {}
        for call in requests.approvals:
            denial = await questions.approve(self._approver, call.tool_name, call.args_as_dict(), call.tool_call_id)
            results[call.tool_call_id] = True if denial is None else ToolDenied(denial)
        return requests.build_results(approvals=dict[str, Any](results))

    @property
    def has_wrap_run_event_stream(self) -> bool:
        return bool(self._stream) or super().has_wrap_run_event_stream

    def _model_stream_event_handler(self) -> EventStreamHandler[AgentDepsT] | None:
        handler = super()._model_stream_event_handler()
        if self._stream is False:
            return handler

        async def publish(ctx: RunContext[AgentDepsT], events: AsyncIterable[AgentStreamEvent]) -> None:
            published = _publish_text(events)
            if handler is not None:
                await handler(ctx, published)
            async for _ in published:
                pass

        return publish

    def _run_scope(self, ctx: RunContext[AgentDepsT]) -> Hashable:
        # The instance that replays a run has the same run id, and may start before this one has ended.
        return id(current_run.get()), ctx.run_id


async def _publish_text(events: AsyncIterable[AgentStreamEvent]) -> AsyncIterator[AgentStreamEvent]:
    async for event in events:
        if isinstance(event, PartStartEvent) and isinstance(event.part, TextPart):
            await steps.stream(event.part.content)
        elif isinstance(event, PartDeltaEvent) and isinstance(event.delta, TextPartDelta):
            await steps.stream(event.delta.content_delta)
        yield event


class _StepThreads(Executor):
    """Uses threads only inside steps. In the role, a thread would finish at another point on replay."""

    def __init__(self, threads: Executor) -> None:
        self._threads = threads

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        if current_run.get() is None:
            return self._threads.submit(fn, *args, **kwargs)
        future: Future[Any] = Future()
        try:
            future.set_result(fn(*args, **kwargs))
        except Exception as error:
            future.set_exception(error)
        return future
