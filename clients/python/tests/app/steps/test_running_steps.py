"""Steps that still run when their role has ended."""

import asyncio
import threading

import pytest

import rekindle
from rekindle.testing import run
from rekindle.worker.transport.link import Link


async def hang():
    await asyncio.Event().wait()


async def fail(ctx):
    await ctx.step("check", int)
    raise rekindle.TerminalError("no")


@pytest.mark.parametrize("grace", [0, 0.01])
def test_a_terminal_error_interrupts_the_roles_own_hung_step(solo, grace):
    undone = []

    async def role(ctx):
        await ctx.step("book", str, "booked", compensate=undone.append)
        await asyncio.gather(ctx.step("hang", hang, idempotent=True, retry=3), fail(ctx))

    with pytest.raises(rekindle.SessionFailed, match="no"):
        run(solo(role, cancel_grace=grace), crash="everywhere")
    assert undone[0] == "booked"


def test_a_terminal_error_waits_for_a_step_with_a_compensation(solo):
    undone = []

    async def role(ctx):
        interrupted = asyncio.Event()

        async def stuck():
            try:
                await hang()
            finally:
                interrupted.set()

        async def book():
            await interrupted.wait()
            return "booked"

        await asyncio.gather(ctx.step("book", book, compensate=undone.append), ctx.step("stuck", stuck), fail(ctx))

    with pytest.raises(rekindle.SessionFailed):
        run(solo(role, cancel_grace=0))
    assert undone == ["booked"]


def test_the_log_shows_an_exception_that_waits_for_a_step(solo, monkeypatch):
    lines, logged = [], threading.Event()
    monkeypatch.setattr(Link, "log", lambda _self, _level, text: (lines.append(text), logged.set()))

    async def crash(ctx):
        await ctx.step("check", int)
        if ctx.incarnation == 1:
            raise KeyError("sku")

    async def role(ctx):
        return await asyncio.gather(ctx.step("slow", logged.wait, 120), crash(ctx))

    assert run(solo(role, cancel_grace=0)) == [True, None]
    assert "has raised KeyError: 'sku', but waits for its running steps: `slow`" in lines[0]
