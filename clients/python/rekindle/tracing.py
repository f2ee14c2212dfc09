"""Reads the W3C trace context headers of the current span. OpenTelemetry is used only in a process that has imported it."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from opentelemetry.context import Context


def carrier(context: Context | None = None) -> dict[str, str]:
    """Returns `traceparent` and `tracestate` for the current span, as far as it has them."""
    headers: dict[str, str] = {}
    if "opentelemetry.trace" in sys.modules:
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        TraceContextTextMapPropagator().inject(headers, context)
    return headers


def has_provider() -> bool:
    """Whether the process has set up a tracer provider."""
    trace = sys.modules.get("opentelemetry.trace")
    if trace is None:
        return False
    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider | trace.NoOpTracerProvider)
