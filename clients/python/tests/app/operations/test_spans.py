"""A long session continues in linked traces."""

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from rekindle import testing
from rekindle.worker.replay import spans


def test_a_long_session_is_linked_traces(solo, monkeypatch):
    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    # The global provider can be set only once in a process.
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    monkeypatch.setattr(spans, "_TRACE_ANSWERS", 3)

    async def count(ctx):
        for number in range(7):
            await ctx.step("count", abs, number, idempotent=True)

    testing.run(solo(count), replay=False)
    emitted = exporter.get_finished_spans()
    roots = [span for span in emitted if span.parent is None]
    assert [span.name for span in roots] == ["role a", "continue a", "continue a"]
    assert [[link.context.span_id for link in span.links] for span in roots[1:]] == [
        [span.context.span_id] for span in roots[:-1]
    ]
    steps = [[it for it in emitted if it.parent and it.parent.span_id == root.context.span_id] for root in roots]
    assert list(map(len, steps)) == [3, 3, 1]
