"""Defines a replacement for the OpenAI Agents SDK's `Runner` that runs model calls and tools as steps inside a session."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any, cast
from weakref import WeakKeyDictionary

import agents
from agents import Agent, MultiProvider, RunConfig, RunResult, RunResultStreaming, RunState, StreamEvent

from ..ai import questions, steps
from ..ai.steps import Options
from ..errors import UsageError
from ..worker.replay.resources import Resources
from ..worker.replay.scope import current_run
from ..worker.scope import role_context
from . import instrumentation, memory, settings
from .settings import Settings

Input = str | list[Any] | RunState[Any]

_providers: WeakKeyDictionary[Resources, MultiProvider] = WeakKeyDictionary()


class Runner:
    """Like `agents.Runner`. Inside a session, model calls, tools, hand-offs, guardrails and memory run as steps."""

    @classmethod
    async def run(
        cls,
        starting_agent: Agent[Any],
        input: Input,
        *,
        stream: bool = False,
        approver: str | None = None,
        model_step: Options | None = None,
        tool_step: Options | None = None,
        tools: Mapping[str, Options] | None = None,
        **options: Any,
    ) -> RunResult:
        """Runs an agent to its final output.

        Args:
            starting_agent: As for `agents.Runner.run`.
            input: As for `agents.Runner.run`.
            stream: Sends the model's text to the session's stream.
            approver: The signal, or the external role, that decides on tool calls which need approval. By default the
                run ends with `interruptions`.
            model_step: Step options for model calls. By default they are idempotent, and transient errors are retried.
            tool_step: Step options for all tools. By default a tool runs at most once.
            tools: Step options by a tool's name, such as `{"search": {"idempotent": True}}`.
            options: As for `agents.Runner.run`.

        Raises:
            UsageError: A step option is invalid, or an agent has a kind of local tool other than a function tool.
        """
        run = _Run(starting_agent, input, _settings(stream, model_step, tool_step, tools), approver, options)
        if stream:
            streamed = _Streamed(run, input)
            async for _ in streamed.stream_events():
                pass
            return cast(RunResult, streamed.result)
        while True:
            with run.scope():
                result = await agents.Runner.run(starting_agent, input, **run.options)
            if (state := await run.decide(result)) is None:
                return result
            input = state

    @classmethod
    def run_streamed(
        cls,
        starting_agent: Agent[Any],
        input: Input,
        *,
        stream: bool = True,
        approver: str | None = None,
        model_step: Options | None = None,
        tool_step: Options | None = None,
        tools: Mapping[str, Options] | None = None,
        **options: Any,
    ) -> RunResultStreaming:
        """Like `run`. The role gets the events of a response when it is recorded; the session's stream does not wait."""
        run = _Run(starting_agent, input, _settings(stream, model_step, tool_step, tools), approver, options)
        streamed = _Streamed(run, input)
        return streamed.result if approver is None else cast(RunResultStreaming, streamed)

    @classmethod
    def run_sync(cls, starting_agent: Agent[Any], input: Input, **options: Any) -> RunResult:
        """As `agents.Runner.run_sync`, outside a session."""
        if role_context() is not None:
            raise UsageError("a role is a coroutine: use `await Runner.run(...)` instead of `run_sync`")
        return agents.Runner.run_sync(starting_agent, input, **options)


def _settings(
    stream: bool, model: Options | None, tool: Options | None, tools: Mapping[str, Options] | None
) -> Settings:
    return Settings(
        stream,
        {**steps.READ, **steps.check_options(model, "`model_step`", has_lookup=False)},
        steps.check_options(tool, "`tool_step`"),
        {name: steps.check_options(own, f"tool `{name}`") for name, own in (tools or {}).items()},
    )


class _Run:
    """A run of the SDK, and those that continue it after approvals."""

    def __init__(self, agent: Agent[Any], input: Input, own: Settings, approver: str | None, options: dict[str, Any]):
        self.agent = agent
        self.options = options
        self._settings = own
        run = current_run.get()
        self._approver = None if run is None else approver
        if run is None:
            return
        config = options.get("run_config")
        if not isinstance(config, RunConfig):
            # One provider for the process keeps its connections between runs.
            if run.resources not in _providers:
                _providers[run.resources] = MultiProvider()
            config = options["run_config"] = RunConfig(
                **{"model_provider": _providers[run.resources], **(config or {})}
            )
        instrumentation.instrument_config(config)
        instrumentation.instrument_agent(agent)
        if isinstance(input, RunState) and input._current_agent is not None:
            instrumentation.instrument_agent(input._current_agent)
        if options.get("session") is not None:
            memory.instrument(options["session"])

    @contextlib.contextmanager
    def scope(self) -> Iterator[None]:
        token = settings.current.set(self._settings)
        try:
            yield
        finally:
            settings.current.reset(token)

    async def decide(self, result: RunResult | RunResultStreaming) -> RunState[Any] | None:
        """Asks for the approvals that stopped the run, and returns the state to continue with."""
        if self._approver is None or not result.interruptions:
            return None
        state = result.to_state()
        for call in result.interruptions:
            arguments = instrumentation.parse(call.arguments)
            denial = await questions.approve(self._approver, call.name or "", arguments, call.call_id)
            if denial is None:
                state.approve(call)
            else:
                state.reject(call, rejection_message=denial)
        return state


class _Streamed:
    """Stands for the latest `RunResultStreaming` of a run. Its events continue after approvals."""

    def __init__(self, run: _Run, input: Input) -> None:
        self._run = run
        self.result = self._start(input)

    def _start(self, input: Input) -> RunResultStreaming:
        with self._run.scope():
            return agents.Runner.run_streamed(self._run.agent, input, **self._run.options)

    async def stream_events(self) -> AsyncIterator[StreamEvent]:
        while True:
            async for event in self.result.stream_events():
                yield event
            if (state := await self._run.decide(self.result)) is None:
                return
            self.result = self._start(state)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.result, name)
