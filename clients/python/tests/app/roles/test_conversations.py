"""`ctx.ask` and `ctx.messages` are plain uses of `send` and `receive`."""

import pytest

import rekindle
from rekindle.testing import run, simulate


@pytest.mark.parametrize("family", ["w[*]", "w", "w[1..2]"])
def test_a_role_asks_a_peer_and_a_family(make_app, family):
    body = """
    rec Next {
      choice at a { job(int) from a to w[*]; done(int) from w[*] to a; continue Next; }
      or { sum(list) from a to b; total(int) from b to a; }
    }"""
    app = make_app(body, ["a", "w[2] on demand", "b on demand"])

    @app.role()
    async def a(ctx):
        parts = [reply.payload for number in (1, 10) for reply in await ctx.ask(family, "job", number, int)]
        return parts, (await ctx.ask("b", "sum", parts)).payload

    @app.role()
    async def w(ctx):
        async for job in ctx.messages("a", int):
            await ctx.send("a", "done", job.payload * ctx.index)

    @app.role()
    async def b(ctx):
        async for message in ctx.messages():
            await ctx.send("a", "total", sum(message.payload))
            break

    assert list(run(app, crash="everywhere" if family == "w[*]" else None)) == [[1, 2, 10, 20], 33]


def test_a_loop_over_messages_ends_at_a_label_and_resumes_from_a_checkpoint(make_app):
    body = "rec Next { choice at b { add(int) from b to a; continue Next; } or { stop() from b to a; } }"
    app = make_app(body)
    app.external("b")

    @app.role(checkpoint_every=1)
    async def a(ctx):
        numbers = ctx.restored or []
        async for message in ctx.messages("b", int, until="stop"):
            numbers.append(message.payload)
            await ctx.checkpoint(numbers)
        return numbers

    assert run(app, signals={"b": [("add", 1), ("add", 2), "stop"]}, crash="everywhere") == [1, 2]


def test_a_dict_of_signals_names_roles_signals_and_callbacks(make_app):
    app = make_app("go() from b to a;")
    app.external("b")

    @app.role()
    async def a(ctx):
        return [(await ctx.receive("b")).label, await ctx.signal("items", list), await ctx.callback(bool)]

    assert simulate(app, signals={"b": "go", "items": [1, 2], "callback": True}).result == ["go", [1, 2], True]
    with pytest.raises(rekindle.UsageError, match="gives the role `b` True, but it needs a label"):
        run(app, signals={"b": True})
