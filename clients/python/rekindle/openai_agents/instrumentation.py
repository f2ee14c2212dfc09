"""Wraps the I/O of agents, models, tools and hand-offs in steps.

The SDK compares agents by identity and inspects the classes of models and tools, so copies or proxies would change
its behaviour. The objects are therefore wrapped in place, once. A wrapper does nothing outside a durable run.
"""

from __future__ import annotations

import asyncio
import copy
import functools
import json
from collections.abc import AsyncIterator
from typing import Any

import agents
from agents import Agent, FunctionTool, Handoff, Model, ModelProvider, RunConfig
from openai.types.responses import ResponseTextDeltaEvent

from ..ai import steps
from ..codecs import exact
from ..durations import seconds
from ..errors import OutcomeUnknown, PayloadError, StepTimeout, UsageError
from ..worker.replay.scope import current_run
from ..worker.steps.misses import cause_of
from ..worker.values.residents import closure
from .protocol_tools import MessageTool, ProtocolTools
from .settings import Settings
from .timeline import ModelPreview
from .usage import ToolUsage
from .wrappers import Function, deferred, wrap

_TIMEOUTS_MEMO = "tool-timeouts"
_MODEL_PARAMETERS = ("system_instructions", "input", "model_settings", "tools", "output_schema", "handoffs", "tracing")
_LAST_EVENTS = ("response.completed", "response.incomplete", "response.failed", "response.error", "error")
_UNSUPPORTED_TOOLS = (agents.ComputerTool, agents.ApplyPatchTool, agents.LocalShellTool, agents.CustomTool)


def instrument_config(config: RunConfig) -> None:
    """Covers the models and guardrails that a run's configuration supplies."""
    if config.sandbox is not None:
        raise UsageError("`rekindle.openai_agents.Runner` cannot record the commands of a sandbox")
    _instrument_provider(config.model_provider)
    _instrument_model(config.model)
    _instrument_guardrails(config.input_guardrails, config.output_guardrails)


def instrument_agent(agent: Agent[Any], seen: set[int] | None = None) -> None:
    """Covers an agent and those that it can hand off to or call."""
    seen = set() if seen is None else seen
    if id(agent) in seen:
        return
    seen.add(id(agent))
    _instrument_model(agent.model)
    _instrument_guardrails(agent.input_guardrails, agent.output_guardrails)
    wrap(agent, "get_all_tools", _list_tools)
    for server in agent.mcp_servers:
        wrap(server, "list_tools", functools.partial(_list_mcp_tools, server))
    for tool in agent.tools:
        _instrument_tool(tool, seen)
    for target in agent.handoffs:
        if (other := _target(target) if isinstance(target, Handoff) else target) is not None:
            instrument_agent(other, seen)


# Models


def _instrument_provider(provider: ModelProvider) -> None:
    def get_model(_run: Settings, original: Function, *args: Any, **kwargs: Any) -> Any:
        model = original(*args, **kwargs)
        _instrument_model(model)
        return model

    wrap(provider, "get_model", get_model)


def _instrument_model(model: object) -> None:
    if isinstance(model, Model):
        wrap(model, "get_response", _get_response)
        wrap(model, "stream_response", _stream_response)


def _prepare(args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[dict[str, Any], str]:
    """Returns the arguments of a model call and their digest."""
    request = dict(zip(_MODEL_PARAMETERS, args)) | kwargs
    request["tools"] = [tool for tool in request["tools"] if not isinstance(tool, MessageTool) or tool.is_offered]
    # The SDK builds these for each turn, and invokes the one that the model picks.
    for handoff in request["handoffs"]:
        wrap(handoff, "on_invoke_handoff", functools.partial(_hand_off, handoff))
    return request, steps.digest(request["system_instructions"], request["input"])


async def _get_response(run: Settings, original: Function, *args: Any, **kwargs: Any) -> Any:
    request, digest = _prepare(args, kwargs)
    return await steps.run(
        "model", deferred(original, **request), run.model_step, digest, preview=ModelPreview(original, request)
    )


async def _stream_response(run: Settings, original: Function, *args: Any, **kwargs: Any) -> AsyncIterator[Any]:
    """Clients get the tokens at once. The role gets the events when the response is recorded, with the text joined."""
    request, digest = _prepare(args, kwargs)

    async def consume() -> list[Any]:
        events: list[Any] = []
        async for event in original(**request):
            if isinstance(event, ResponseTextDeltaEvent):
                if run.stream:
                    await steps.stream(event.delta)
                last = events[-1] if events else None
                if isinstance(last, ResponseTextDeltaEvent) and _part(last) == _part(event) and not event.logprobs:
                    last.delta += event.delta
                    continue
            events.append(event)
        if not any(event.type in _LAST_EVENTS for event in events):
            raise ConnectionError("the model's stream ended before its response was complete")
        return events

    for event in await steps.run("model", consume, run.model_step, digest, preview=ModelPreview(original, request)):
        yield event


def _part(event: ResponseTextDeltaEvent) -> tuple[object, ...]:
    return event.item_id, event.output_index, event.content_index


# Tools


async def _list_tools(run: Settings, original: Function, *args: Any, **kwargs: Any) -> list[Any]:
    tools: list[Any] = []
    for tool in await original(*args, **kwargs):
        _instrument_tool(tool, set())
        tools += tool.expand() if isinstance(tool, ProtocolTools) else [_without_timeout(tool, run)]
    return tools


def _without_timeout(tool: Any, run: Settings) -> Any:
    """The SDK would tell the model of a timeout, which may then repeat the effect. The step's own timeout pauses the session instead."""
    has_timeout = isinstance(tool, FunctionTool) and tool.timeout_seconds is not None and tool._agent_instance is None
    if not has_timeout or tool.timeout_behavior != "error_as_result" or {**run.tool_step, **run.tools.get(tool.name, {})}.get("idempotent"):
        return tool
    role = current_run.get()
    assert role is not None
    # The journals of releases up to 0.8 have the SDK's timer.
    role.memos.put(_TIMEOUTS_MEMO, "step" if role.is_live() else "sdk", lasting=True)
    if role.memos.get(_TIMEOUTS_MEMO) == "sdk":
        return tool
    run.timeouts[tool.name] = tool.timeout_seconds
    untimed = copy.copy(tool)
    untimed.timeout_seconds = None
    return untimed


async def _list_mcp_tools(server: Any, _run: Settings, original: Function, *args: Any, **kwargs: Any) -> Any:
    return await steps.run(f"mcp.{server.name}.list_tools", deferred(original, *args, **kwargs), steps.READ)


def _instrument_tool(tool: object, seen: set[int]) -> None:
    if isinstance(tool, _UNSUPPORTED_TOOLS) or (isinstance(tool, agents.ShellTool) and tool.executor is not None):
        raise UsageError(
            f"`rekindle.openai_agents.Runner` cannot record the calls of a `{type(tool).__name__}`; use a function tool"
        )
    if not isinstance(tool, FunctionTool) or isinstance(tool, ProtocolTools):
        return
    _instrument_guardrails(tool.tool_input_guardrails, tool.tool_output_guardrails)
    if tool._agent_instance is not None:
        # An agent that is used as a tool runs in the role, so each of its own calls is a step.
        instrument_agent(tool._agent_instance, seen)
        if tool._resolve_agent_tool_run_config and (config := tool._resolve_agent_tool_run_config(None)):
            instrument_config(config)
    elif hasattr(tool.on_invoke_tool, "_invoke_tool_impl"):
        # Inside the handler that turns exceptions into results, so that a retry policy sees them.
        wrap(tool.on_invoke_tool, "_invoke_tool_impl", functools.partial(_invoke_tool, tool))
    else:
        wrap(tool, "on_invoke_tool", functools.partial(_invoke_tool, tool))


async def _invoke_tool(tool: FunctionTool, run: Settings, original: Function, context: Any, arguments: str) -> Any:
    # A copy of a tool shares its function, but may have another name.
    name = getattr(context, "tool_name", tool.name)
    key = f"tool.{name}:{getattr(context, 'tool_call_id', '')}"
    options = {**run.tool_step, **run.tools.get(name, {})}
    # The SDK's own timeout cancels only the role's wait for the step.
    has_sdk_timeout = tool.timeout_seconds is not None and name == tool.name and "timeout" not in options and name not in run.timeouts
    if name in run.timeouts and not options.get("idempotent"):
        options["timeout"] = min(run.timeouts[name], seconds(options.get("timeout") or run.timeouts[name]))
    elif has_sdk_timeout:
        options["timeout"] = tool.timeout_seconds
    usage = ToolUsage(context)

    async def look_up() -> Any:
        return await steps.look_up(options, **parse(arguments))

    async def invoke() -> Any:
        with usage.counting():
            result = await deferred(original, context, arguments)()
        try:
            exact.encode(result)
        except PayloadError:
            # The model gets this text anyway. An error would tell it to repeat a call that has succeeded.
            return str(result)
        return result

    def may_have_acted(error: BaseException) -> bool:
        return not has_sdk_timeout if isinstance(error, StepTimeout) else cause_of(error) == "unsure"

    # The SDK's answer to an exception asks the model to try again.
    effect = _effect(f"tool `{name}`", name)._replace(covers=may_have_acted)
    try:
        return await steps.run(key, invoke, options, parse(arguments), context.context, recorder=usage, lookup=look_up, effect=effect)
    except OutcomeUnknown:
        return steps.INTERRUPTED
    except StepTimeout:
        if has_sdk_timeout:
            # The SDK's timer ends this wait, and its `timeout_behavior` applies.
            await asyncio.Future()
        if options.get("idempotent"):
            raise
        return steps.TIMED_OUT


def _effect(subject: str, tool: str) -> steps.Effect:
    return steps.Effect(subject, f'Runner.run(..., tools={{"{tool}": OPTIONS}})')


def parse(arguments: str | None) -> Any:
    """The arguments of a tool call, for people to read. Malformed ones stay text."""
    try:
        return json.loads(arguments or "{}")
    except ValueError:
        return arguments


# Hand-offs and guardrails


def _target(handoff: Handoff[Any, Any]) -> Any:
    return handoff._agent_ref and handoff._agent_ref()


def _lacks_callback(invoke: Function) -> bool:
    """`handoff()` keeps `on_handoff` only in a closure. If that variable is not found, the hand-off counts as having an effect."""
    variables = dict(item for function in (invoke, *getattr(invoke, "args", ())) for item in closure(function))
    variables.update(closure(variables.get("invoke_callback")))
    return "on_handoff" in variables and variables["on_handoff"] is None


async def _hand_off(handoff: Handoff[Any, Any], run: Settings, original: Function, context: Any, arguments: str) -> Any:
    if (target := _target(handoff)) is None:
        # A custom `on_invoke_handoff` picks an agent, which cannot be recorded.
        target = await original(context, arguments)
        instrument_agent(target)
        return target

    async def invoke() -> None:
        await original(context, arguments)

    async def look_up() -> None:
        await steps.look_up(options, **parse(arguments))

    options = {"idempotent": _lacks_callback(original), **run.tools.get(handoff.tool_name, {})}
    effect = _effect(f"the `on_handoff` of `{handoff.tool_name}`", handoff.tool_name)
    await steps.run(f"handoff.{handoff.agent_name}", invoke, options, parse(arguments), context.context, lookup=look_up, effect=effect)
    return target


def _instrument_guardrails(*groups: list[Any] | None) -> None:
    async def check(name: str, _run: Settings, original: Function, *args: Any) -> Any:
        call_id = getattr(getattr(args[0], "context", None), "tool_call_id", None)
        key = f"guardrail.{name}:{call_id}" if call_id else f"guardrail.{name}"
        context = args[0].context.context if call_id else getattr(args[0], "context", None)
        return await steps.run(key, deferred(original, *args), steps.READ, steps.digest(args[2:]), context)

    for guardrail in (guardrail for group in groups for guardrail in group or ()):
        wrap(guardrail, "guardrail_function", functools.partial(check, guardrail.get_name()))
