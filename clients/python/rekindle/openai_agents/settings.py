"""Holds the options of the durable `Runner.run` that the current task belongs to: streaming, and the step options of models and tools."""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field

from ..ai.steps import Options
from ..worker.scope import role_context


@dataclass(frozen=True)
class Settings:
    """See `Runner.run`."""

    stream: bool
    model_step: Options
    tool_step: Options
    tools: Mapping[str, Options]
    timeouts: dict[str, float] = field(default_factory=dict)
    """By the name of a tool: the timeout that its step has taken over from the SDK."""


current: ContextVar[Settings | None] = ContextVar("rekindle_openai_agents", default=None)


def active() -> Settings | None:
    """None outside a durable run and inside a step, where instrumented objects behave as they did before."""
    return None if role_context() is None else current.get()
