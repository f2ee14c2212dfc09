"""A task group wraps exceptions, which must keep their meaning."""

import asyncio
import sys

import pytest

import rekindle
from rekindle.testing import run

pytestmark = pytest.mark.skipif(sys.version_info < (3, 11), reason="needs task groups")


async def fail(error):
    raise error


async def in_group(coroutine):
    async with asyncio.TaskGroup() as group:
        group.create_task(coroutine)


def test_a_terminal_error_in_a_steps_task_group_is_not_retried(solo):
    calls = []

    async def step():
        calls.append(1)
        await in_group(fail(rekindle.TerminalError("declined")))

    with pytest.raises(rekindle.SessionFailed, match="declined"):
        run(solo(lambda ctx: ctx.step("s", step, retry=3)))
    assert calls == [1]


def test_the_reason_of_a_pause_names_the_exception_in_a_group(solo):
    with pytest.raises(rekindle.SessionPaused, match="KeyError: 'sku'"):
        run(solo(lambda _: in_group(in_group(fail(KeyError("sku"))))))
