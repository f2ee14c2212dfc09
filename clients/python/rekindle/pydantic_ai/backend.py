"""Runs the operations that Pydantic AI hands to a durable execution backend, such as model requests and tool calls, as steps."""

from __future__ import annotations

import asyncio
import copy
import dataclasses
from collections.abc import Awaitable, Callable
from typing import Any, Literal

from pydantic_ai.durable_exec import (
    BoundDurableOperation,
    DurableOperation,
    DurableOperationId,
    JournalCallableOperationBackend,
    ModelRequestParams,
    RoleBasedOperationConfig,
    ToolsetCallToolId,
    durable_unit_scope,
    record_durable_unit,
)
from pydantic_ai.durable_exec._toolset import wrap_tool_call_result
from pydantic_ai.exceptions import ToolFailed
from pydantic_ai.toolsets.function import FunctionToolsetTool
from pydantic_ai.usage import RunUsage
from pydantic_core import to_jsonable_python

from ..ai import steps
from ..ai.steps import Options
from ..ai.timeline import Preview, model_call
from ..errors import OutcomeUnknown
from ..worker.steps import step_attempt
from .timeline import ModelPreview

METADATA_KEY = "rekindle"


class _Parameters:
    """Hands an operation and its parameters to `execute`, in place of a cache key."""

    def __init__(self, operation: DurableOperation[Any, Any, Any]) -> None:
        self._operation = operation

    def project(self, params: object) -> tuple[object, ...]:
        return self._operation, params


class _ToolCall(steps.Recorder, Preview):
    """Counts the usage of the agents that a tool runs. It has its own copy, because tools run in parallel."""

    def __init__(self, operation: DurableOperation[Any, Any, Any], params: Any, options: Options) -> None:
        self._operation = operation
        self._params = params
        self._options = options
        self._used = RunUsage()
        self._was_cancelled = False

    async def run(self) -> object:
        ctx = copy.copy(self._params.ctx)
        before, ctx.usage = copy.copy(ctx.usage), copy.copy(ctx.usage)
        self._was_cancelled = False
        try:
            with durable_unit_scope():
                result = await self._operation.handler(dataclasses.replace(self._params, ctx=ctx, **self._guarded_tool()))
                if self._was_cancelled:
                    steps.stop_if_lost(TimeoutError(f"tool `{self._params.name}` did not finish within its `timeout`"))
                return self._operation.result_codec.dump(result)
        finally:
            self._used.incr(ctx.usage - before)

    def _guarded_tool(self) -> dict[str, Any]:
        """Pydantic AI turns `ModelRetry` and `ToolFailed` into results, whatever has caused them, and so it does with a timeout."""
        tool = getattr(self._params, "tool", None)
        if not isinstance(tool, FunctionToolsetTool) or self._options.get("idempotent"):
            return {}

        async def call(*arguments: Any) -> Any:
            try:
                return await tool.call_func(*arguments)
            except asyncio.CancelledError:
                self._was_cancelled = True
                raise
            except Exception as error:
                steps.stop_if_lost(error)
                raise

        return {"tool": dataclasses.replace(tool, call_func=call)}

    async def look_up(self) -> object:
        result = await wrap_tool_call_result(steps.look_up(self._options, **self._params.tool_args))
        return self._operation.result_codec.dump(result)

    def end(self, result: Any) -> str:
        shown, used = super().end(result.get("result", result)), self._used
        if not used.requests:
            return shown
        return model_call(
            None, result=shown, calls=used.requests, input_tokens=used.input_tokens, output_tokens=used.output_tokens
        )

    def take(self) -> Any:
        used, self._used = self._used, RunUsage()
        return dict(vars(used)) if used.has_values() else None

    def restore(self, notes: Any, is_replayed: bool) -> None:
        self._params.ctx.usage.incr(RunUsage(**notes))


class Backend(JournalCallableOperationBackend[Options]):
    """Tool calls run at most once by default. All other operations run again after a crash."""

    def __init__(self, agent_name: str, default_model_id: str | None, model: Options, tool: Options) -> None:
        self._tool = tool
        hooks = steps.REPEATABLE
        config = RoleBasedOperationConfig(
            model={**steps.READ, **model}, event=hooks, capability=hooks, tool=tool, resolve_tool=self._tool_options
        )
        super().__init__(agent_name=agent_name, default_model_id=default_model_id, config=config)

    def bind(self, operation: DurableOperation[Any, Any, Any]) -> BoundDurableOperation[Any, Any, Any]:
        return super().bind(dataclasses.replace(operation, cache_identity=_Parameters(operation)))

    def execution_attempt(self) -> int:
        return step_attempt()

    async def execute(
        self,
        *,
        operation_id: DurableOperationId,
        name: str,
        body: Callable[[], Awaitable[object]],
        cache_key: tuple[Any, ...],
        config: Options,
    ) -> object:
        operation, params = cache_key
        run = getattr(params, "ctx", None) or getattr(params, "run_context", None)
        is_tool = isinstance(operation_id, ToolsetCallToolId)
        argument = None
        extras: dict[str, Any] = {}
        if is_tool:
            tool = _ToolCall(operation, params, config)
            body, extras = (
                tool.run,
                {"state": params.ctx.deps, "recorder": tool, "lookup": tool.look_up, "preview": tool},
            )
            extras["effect"] = steps.Effect(f"tool `{params.name}`", f'metadata={{"{METADATA_KEY}": OPTIONS}}')
            name = f"{name.partition('__')[0]}__tool.{params.name}"
            argument = to_jsonable_python(params.tool_args, serialize_unknown=True, bytes_mode="base64")
        elif isinstance(params, ModelRequestParams):
            argument, extras = _digest(params), {"preview": ModelPreview(params)}
        if run is not None and run.tool_call_id:
            name = f"{name}:{run.tool_call_id}"
        has_run = False

        async def attempt() -> object:
            nonlocal has_run
            has_run = True
            return await body()

        try:
            return await steps.run(name, attempt, config, argument, **extras)
        except OutcomeUnknown:
            if is_tool:
                raise ToolFailed(steps.INTERRUPTED) from None
            raise
        finally:
            record_durable_unit(executed=has_run)

    def _tool_options(self, operation: DurableOperationId, tool: Any, name: str) -> Options | Literal[False]:
        own = ((tool and tool.tool_def.metadata) or {}).get(METADATA_KEY)
        if own is False:
            return False
        if not isinstance(operation, ToolsetCallToolId):
            return steps.READ
        return {**self._tool, **steps.check_options(own, f"tool `{name}`")}


def _digest(request: ModelRequestParams) -> str:
    """Leaves out the timestamps, which differ on replay."""
    parts = (part for message in request.messages for part in message.parts)
    contents = [getattr(part, "content", None) or getattr(part, "args", None) for part in parts]
    return steps.digest(contents, getattr(request.messages[-1], "instructions", None) if request.messages else None)
