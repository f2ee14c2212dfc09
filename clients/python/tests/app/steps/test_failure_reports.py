"""The levels and the tracebacks with which failures are logged."""

import contextlib
import json
import logging

import pytest

import rekindle
from rekindle import testing
from rekindle.codecs import failures


def decline():
    raise rekindle.TerminalError("declined")


@pytest.mark.parametrize(("catches", "levels"), [(True, ["WARNING"]), (False, ["WARNING", "ERROR"])])
def test_only_an_uncaught_failure_is_an_error(caplog, catches, levels):
    app = rekindle.App("shop")

    @app.workflow
    async def order(ctx):
        with contextlib.suppress(*[rekindle.TerminalError] * catches):
            await ctx.step("charge", decline)

    with caplog.at_level(logging.WARNING), contextlib.suppress(rekindle.SessionError):
        testing.run(app)
    assert [it.levelname for it in caplog.records if it.name == "rekindle.failures"] == levels


def call_provider(message):
    def reject(value):
        raise ValueError(message)

    nested = object()
    for _ in range(20):
        nested = [{"a": nested}]
    return "".join(json.JSONEncoder(default=reject, indent=1).iterencode(nested))


@pytest.mark.parametrize("message", ["rejected", "a long reply " * 2000, "many\nlines\n" * 2000], ids=len)
def test_a_long_traceback_keeps_the_frames_of_the_user(message):
    with pytest.raises(ValueError) as raised:
        call_provider(message)
    content_type, body = failures.encode(raised.value, retry=False)[:2]
    recorded, _ = failures.decode(content_type, b"".join(body))
    text = failures.format_traceback(recorded)
    assert len(text.encode()) < 4096 and "in call_provider" in text and "in reject" in text
