"""Replaces a mocked child by a workflow that calls the mock, so that it starts, ends and is cancelled like any other."""

from __future__ import annotations

import asyncio
import inspect
from typing import Any

from .. import codecs, workflows
from ..app import App
from ..context import Context
from ..errors import TerminalError, summary
from ..worker.steps import current_attempt
from .cluster import Frame
from .mocks import Mocks

STAND_IN = App("rekindle-mocks")
"""Is deployed with the apps of a test that may mock a child."""


def redirect(call: Frame, mocks: Mocks) -> Frame:
    """Changes a `call` frame if a mock replaces the child."""
    if mocks.of_child(call.header["app"]) is None:
        return call
    content_type, body = codecs.join(codecs.encode([call.header["app"], call.header["content_type"], call.body]))
    return Frame(call.instance, call.header | {"app": f"{STAND_IN.name}.child", "content_type": content_type}, body)


@STAND_IN.workflow
async def child(ctx: Context, call: tuple[str, str, bytes]) -> Any:
    """Takes the name of the mocked child, and its encoded input."""
    content_type, body = await ctx.step("mock", _call_mock, *call, idempotent=True)
    return codecs.plain.Verbatim(content_type, body)


async def _call_mock(name: str, content_type: str, body: bytes) -> tuple[str, bytes]:
    attempt = current_attempt.get()
    assert attempt is not None and isinstance(mocks := attempt.call.run.resources.mocks, Mocks)
    mock, app = mocks.of_child(name), mocks.definition_of(name)
    assert mock is not None
    try:
        if app is not None and (app.has_protocol or len(app.workflows) == 1):
            arguments = workflows.choose(app).first_role.arguments(content_type, body)
        else:
            arguments = (codecs.decode(content_type, body),) if content_type else ()
        result = mock(*arguments) if inspect.iscoroutinefunction(mock) else await asyncio.to_thread(mock, *arguments)
        return codecs.join(codecs.encode(await result if inspect.isawaitable(result) else result))
    except TerminalError:
        raise
    except Exception as error:
        raise TerminalError(summary(error)) from error
