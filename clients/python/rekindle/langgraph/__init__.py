"""Durable graphs with LangGraph. Needs the extra `rekindle[langgraph]`.

graph = rekindle.langgraph.durable(builder.compile())
"""

from __future__ import annotations

from ..ai import versions

try:
    versions.check("langgraph")
    import langgraph.graph  # noqa: F401
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(f"install `rekindle[langgraph]` to use `rekindle.langgraph`: {error}") from None

from .graph import durable

__all__ = ["durable"]
