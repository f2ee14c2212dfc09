"""Durable agents with Pydantic AI. Needs the extra `rekindle[pydantic-ai]`.

agent = Agent("openai:gpt-5", capabilities=[rekindle.pydantic_ai.Durability()])
"""

from __future__ import annotations

from ..ai import versions

try:
    versions.check("pydantic-ai")
    import pydantic_ai.durable_exec  # noqa: F401
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(f"install `rekindle[pydantic-ai]` to use `rekindle.pydantic_ai`: {error}") from None

from .durability import Durability
from .protocol_tools import ProtocolTools

__all__ = ["Durability", "ProtocolTools"]
