"""The OpenTelemetry spans of one instance of a role. This module is imported only if the app has a tracer provider.

A crash loses every open span, and would detach their children from the trace. The span of an instance therefore ends at
once, and only marks its start. A step has a span for each attempt that runs, so a replay emits none.
"""

from __future__ import annotations

import contextvars
import time
from typing import Any

from opentelemetry import context, trace
from opentelemetry.trace import Link, NonRecordingSpan, Span, SpanContext, SpanKind, StatusCode, TraceFlags
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from ... import tracing
from ...errors import summary
from ...masking import masked
from ...tracebacks import user_traceback
from ..transport import Header
from .resources import Resources

# After so many seconds or answers, a role continues in a new trace that links to the earlier ones.
_TRACE_SECONDS = 3600
_TRACE_ANSWERS = 1000
_ANSWERS = ("message", "result", "fired", "child", "signal")


class RoleSpan(NonRecordingSpan):
    """The current span of a role's code. It is not sampled during a replay, so neither are the spans of that code."""

    def __init__(self, app: str, start: Header, resources: Resources) -> None:
        given = start.get("trace", {})
        self._resources = resources
        self._tracer = trace.get_tracer("rekindle")
        self._attributes: dict[str, str | int] = {
            "rekindle.app": app,
            "rekindle.session.id": start["session"],
            "rekindle.role": start["role"],
            "rekindle.incarnation": start["incarnation"],
        }
        self._recorded_answers: int = given.get("replayed", 0)
        self._is_replaying = start["incarnation"] > 1 or "recovery" in start
        self._answers = 0
        self._is_flushing = False
        caller = TraceContextTextMapPropagator().extract(given, context.Context())
        self._origin = self._anchor = trace.get_current_span(caller).get_span_context()
        super().__init__(self._origin)
        self._since = given["started"] / 1000 if self._origin.is_valid else time.time()
        # All copies of a voting role run its code, and the first speaks for them.
        self._is_further_copy = bool(start.get("replica"))
        if not self._is_further_copy:
            verb = "recover" if "recovery" in start else "resume" if self._is_replaying else "role"
            self._mark(verb, {f"rekindle.recovery.{key}": it for key, it in start.get("recovery", {}).items()})
        context.attach(trace.set_span_in_context(self))

    def get_span_context(self) -> SpanContext:
        """The parent of the spans that the role's code starts now."""
        anchor = self._anchor
        if self._is_replaying or self._is_further_copy:
            return SpanContext(anchor.trace_id, anchor.span_id, False, TraceFlags(0), anchor.trace_state)
        return anchor

    def note_frame(self, kind: str) -> None:
        """Is called before the role's code sees a frame."""
        if kind in _ANSWERS and self._recorded_answers:
            self._recorded_answers -= 1
        elif kind in _ANSWERS or kind == "run":
            self._is_replaying = False
            self._answers += kind != "run"
            if self._is_long() and not self._is_further_copy:
                self._mark("continue", {})

    def start_attempt(self, name: str, attempt: int, caller: contextvars.Context) -> Span:
        """Starts the span of a step's attempt. `caller` is the context in which the role called the step."""
        name = masked(name)
        attributes = {**self._attributes, "rekindle.step": name}
        attributes["rekindle.step.attempt"] = attempt
        return self._tracer.start_span(f"step {name}", caller.copy().run(self._parent), attributes=attributes)

    def enter_attempt(self, span: Span) -> None:
        """Makes the span current in the context that runs the attempt."""
        context.attach(trace.set_span_in_context(span))

    def end_attempt(self, span: Span, outcome: str, error: BaseException | None) -> None:
        """Ends the span of an attempt."""
        span.set_attribute("rekindle.step.outcome", outcome)
        _end(span, error)

    def note_failure(self, error: BaseException) -> None:
        """Emits a span for an exception that has ended the role."""
        if not (self._is_replaying or self._is_further_copy):
            name = f"fail {self._attributes['rekindle.role']}"
            _end(self._tracer.start_span(name, self._parent(), attributes=self._attributes), error)

    def for_child(self) -> dict[str, str]:
        """Returns the trace context of a child session."""
        # The child's spans outlive this process, so their parent should not wait in its memory for the next batch.
        if not self._is_flushing and (flush := getattr(trace.get_tracer_provider(), "force_flush", None)):
            self._is_flushing = True
            self._resources.threads.submit(flush)
        return tracing.carrier(self._parent())

    def _parent(self) -> context.Context:
        current = trace.get_current_span()
        return trace.set_span_in_context(current if current.is_recording() else NonRecordingSpan(self._anchor))

    def _is_long(self) -> bool:
        return self._answers >= _TRACE_ANSWERS or time.time() - self._since >= _TRACE_SECONDS

    def _mark(self, verb: str, attributes: dict[str, Any]) -> None:
        """Emits the span under which the following ones go."""
        parent, links = trace.set_span_in_context(NonRecordingSpan(self._anchor)), []
        if self._is_long():
            earlier = {it.span_id: it for it in (self._origin, self._anchor) if it.is_valid}
            parent, links = context.Context(), [Link(it) for it in earlier.values()]
            self._since, self._answers = time.time(), 0
        name = f"{verb} {self._attributes['rekindle.role']}"
        span = self._tracer.start_span(name, parent, SpanKind.CONSUMER, self._attributes | attributes, links)
        span.end()
        self._anchor, self._is_flushing = span.get_span_context(), False


def _end(span: Span, error: BaseException | None) -> None:
    if error is not None:
        kind, description = type(error), masked(summary(error))
        # `record_exception` would read the unmasked text.
        details = {
            "exception.type": f"{kind.__module__}.{kind.__qualname__}".removeprefix("builtins."),
            "exception.message": description.partition(": ")[2],
            "exception.stacktrace": masked(user_traceback(error)),
        }
        span.add_event("exception", details)
        span.set_attribute("error.type", type(error).__qualname__)
        span.set_status(StatusCode.ERROR, description)
    span.end()
