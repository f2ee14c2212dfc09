"""`app.around_step`, `app.around_role` and `rekindle.current()`."""

import asyncio
import contextlib
import contextvars
import logging

import pytest

import rekindle
from rekindle import testing


def test_hooks_nest_and_cannot_change_an_outcome(solo):
    seen, tag = [], contextvars.ContextVar("tag")

    async def role(ctx):
        with pytest.raises(ValueError, match="invalid literal"):
            await ctx.step("parse", int, "x")
        with pytest.raises(rekindle.StepTimeout):
            await ctx.step("hang", asyncio.Event().wait, timeout=0.01, idempotent=True)
        return [await ctx.step("read", lambda: tag.get()), tag.get()]

    app = solo(role)

    @app.around_role
    @app.around_step
    def swallow(current):
        assert current == rekindle.current()
        token = tag.set(current.step or current.role)
        try:
            yield
        except Exception as error:
            seen.append(type(error))
            error.args = ("changed",)
        tag.reset(token)
        seen.append(current.step)

    @app.around_role
    @app.around_step
    def replace(current):
        try:
            yield
        finally:
            seen.append("inner")
            raise SystemExit

    app.around_step(lambda current: 1 / 0)
    app.around_step(lambda current: contextlib.suppress(Exception))
    assert testing.run(app, replay=False) == ["read", "a"]
    assert seen == ["inner", ValueError, "parse", "inner", rekindle.StepTimeout, "hang", "inner", "read", "inner", None]


def test_a_replay_is_known_and_logs_nothing(solo, caplog):
    seen = []

    def flaky():
        if (current := rekindle.current()).attempt == 1:
            raise ConnectionError
        return [current.app, current.role, current.step, current.attempt, current.replaying]

    async def role(ctx):
        seen.append(rekindle.current().replaying)
        logging.getLogger("shop").warning("before")
        return await ctx.step("flaky", flaky, idempotent=True)

    handlers = list(logging.getLogger().handlers)
    assert testing.run(solo(role), replay=False) == ["test", "a", "flaky", 2, False]
    assert seen == [False, True] and rekindle.current() is None
    assert [(it.name, it.rekindle_step) for it in caplog.records] == [("shop", None), ("rekindle.failures", "flaky"), ("rekindle.failures", None)]
    assert logging.getLogger().handlers == handlers


def test_a_hook_that_could_wait_is_refused(make_app):
    async def hook(current):
        yield

    for function in (hook, lambda: None):
        with pytest.raises(rekindle.AppError, match="must be a plain"):
            make_app().around_step(function)
