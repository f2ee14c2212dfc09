"""Durable agents with the OpenAI Agents SDK. Needs the extra `rekindle[openai-agents]`.

result = await rekindle.openai_agents.Runner.run(agent, "Where is my order?")
"""

from __future__ import annotations

from ..ai import versions

try:
    versions.check("openai-agents")
    import agents.run  # noqa: F401
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(f"install `rekindle[openai-agents]` to use `rekindle.openai_agents`: {error}") from None

from .protocol_tools import ProtocolTools
from .runner import Runner

__all__ = ["ProtocolTools", "Runner"]
