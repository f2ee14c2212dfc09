"""An external role needs no request before its message, and need not be told of a choice."""

import pytest

import rekindle
from rekindle.testing import run, simulate

ROLES = ["shop", "bank", "manager"]


def test_it_is_neither_asked_nor_told(make_app):
    body = """
    rec Next {
      choice at shop { hold() from shop to bank; ok(Note) from manager to shop; continue Next; }
      or { charge() from shop to bank; continue Next; }
      or { stop() from shop to bank; }
    }"""
    app = make_app(body, ROLES)
    app.external("manager")

    @app.role()
    async def shop(ctx, amounts):
        notes = []
        for amount in amounts:
            await ctx.send("bank", "hold" if amount > 10 else "charge")
            if amount > 10:
                notes.append((await ctx.receive("manager")).payload)
        await ctx.send("bank", "stop")
        return notes

    @app.role()
    async def bank(ctx):
        while (await ctx.receive("shop")).label != "stop":
            pass

    signals = [("manager", "ok", "first"), ("manager", "ok", "second")]
    assert run(app, [20, 1, 30], signals=signals, crash="everywhere") == ["first", "second"]
    assert simulate(app, [1]).messages == [("shop", "bank", "charge"), ("shop", "bank", "stop")]


def test_a_question_in_one_branch_needs_no_message_in_the_other(make_app):
    body = """
    choice at shop {
      review() from shop to manager;
      choice at manager { ok() from manager to shop; } or after 1h { late() from manager to shop; }
      charge() from shop to bank;
    } or { skip() from shop to bank; }"""
    app = make_app(body, ROLES)
    app.external("manager")
    app.external("bank")

    @app.role()
    async def shop(ctx, is_large):
        if not is_large:
            return await ctx.send("bank", "skip")
        await ctx.send("manager", "review")
        label = (await ctx.receive("manager")).label
        await ctx.send("bank", "charge")
        return label

    assert run(app, False, crash="everywhere") is None
    assert run(app, True, crash="everywhere") == "late"
    assert run(app, True, signals=[("manager", "ok")]) == "ok"


def test_a_role_with_code_must_still_be_told(make_app):
    app = make_app("choice at shop { a() from shop to manager; b() from bank to shop; } or { c() from shop to manager; }", ROLES)
    app.external("manager")
    for name in ("shop", "bank"):

        @app.role(name)
        async def role(ctx): ...

    with pytest.raises(rekindle.AppError, match="`bank` sends before it can know"):
        run(app)
