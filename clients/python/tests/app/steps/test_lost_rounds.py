"""Steps are compensated although no replay reaches them, because the runtime took a branch for their role."""

import asyncio
import marshal
from functools import partial
from importlib.util import MAGIC_NUMBER

import pytest

import rekindle
from rekindle import testing
from rekindle.codecs import exact

effects = []

BRANCHES = {
    "failure": "on failure 1 { failed(Error) from w to a; continue Next; }",
    "after": "after 1m { late() from w to a; continue Next; }",
    "crash": "{ crash() from w to a; continue Next; }",
}


@pytest.fixture(autouse=True)
def no_effects():
    effects.clear()


def book(name):
    effects.append(name)
    return name


def undo(name):
    effects.append(f"undo {name}")


def booking(directory, branch, worker, *, ending="fail", **settings):
    """`a` books before each of three rounds of `w`."""
    (directory / "p.scr").write_text(
        f"""global protocol P(reliable role a, {"" if branch == "crash" else "reliable"} role w) {{
          rec Next {{
            choice at a {{
              item(int) from a to w;
              choice at w {{ ok() from w to a; continue Next; }} or {BRANCHES[branch]}
            }} or {{ stop() from a to w; }}
          }}
        }}"""
    )
    app = rekindle.App("test", protocol=directory / "p.scr")

    @app.role("a")
    async def a(ctx):
        for number in range(3):
            await ctx.step("book", book, f"a{number}", compensate=undo)
            await ctx.send("w", "item", number)
            await ctx.receive("w")
        await ctx.sleep("1h")
        if ending == "fail":
            raise rekindle.TerminalError("roll back")
        await ctx.send("w", "stop")

    @app.role("w", **settings)
    async def w(ctx):
        while True:
            if settings:
                await ctx.checkpoint()
            if (message := await ctx.receive("a")).label == "stop":
                return
            await worker(ctx, f"w{message.payload}")
            if message.payload == 1 and branch == "after":
                await ctx.sleep("1h")
            elif message.payload == 1:
                raise ValueError("bad item")
            await ctx.send("a", "ok")

    return app


async def book_in_a_step(ctx, name):
    await ctx.step("book", book, name, compensate=undo)


@pytest.mark.parametrize("settings", [{}, {"checkpoint_every": 1}, {"replicas": 3}], ids=str)
@pytest.mark.parametrize("branch", BRANCHES)
def test_every_step_is_compensated_newest_first(tmp_path, branch, settings):
    if branch == "crash" and "replicas" in settings:
        settings = {"checkpoint_every": 2}
    with pytest.raises(rekindle.SessionFailed, match="roll back"):
        testing.run(booking(tmp_path, branch, book_in_a_step, **settings))
    booked = ["a0", "w0", "a1", "w1", "a2", *([] if branch == "crash" else ["w2"])]
    assert effects == booked + [f"undo {name}" for name in reversed(booked)]


@pytest.mark.parametrize("branch", BRANCHES)
def test_a_crash_during_the_cleanup_loses_no_compensation(tmp_path, branch):
    with pytest.raises(rekindle.SessionFailed, match="crash runs ended the same way"):
        testing.run(booking(tmp_path, branch, book_in_a_step, checkpoint_every=1), crash="w")


@pytest.mark.parametrize("branch", BRANCHES)
def test_a_session_that_completes_compensates_nothing(tmp_path, branch):
    testing.run(booking(tmp_path, branch, book_in_a_step, ending="return"))
    assert "w1" in effects and not any(effect.startswith("undo") for effect in effects)


def test_a_local_function_that_release_0_3_has_described_still_runs():
    from rekindle.worker import undo as descriptions

    prefix = "changed "

    def inner(name, suffix="?", *, mark="!"):
        return prefix + name + mark + suffix

    stored = descriptions.LocalFunction(__name__, MAGIC_NUMBER, marshal.dumps(inner.__code__), ("?",), {"mark": "!"}, ["undo "])
    encoded = exact.encode((partial(stored, suffix="."), (1,), {"key": 2}))
    content_type, parts = descriptions.attach_encoded(("inner", [b"value"]), encoded)
    inner_type, body, description = descriptions.detach(content_type, b"".join(parts))
    function, arguments, keywords = descriptions.decode(description)
    assert (inner_type, body, arguments, keywords) == ("inner", b"value", (1,), {"key": 2})
    assert function("w1") == "undo w1!."


def test_children_wait_for_space_in_a_full_queue(tmp_path, make_app):
    (tmp_path / "child.scr").write_text("global protocol Child(role a, role b) { go() from a to b; }")
    child = rekindle.App("child", protocol=tmp_path / "child.scr", max_concurrent=1, max_queued=1)
    child.external("b")

    @child.role("a")
    async def double(ctx, number):
        await ctx.sleep("1m")
        await ctx.send("b", "go")
        return 2 * number

    app = make_app()
    app.external("b")

    @app.role("a")
    async def parent(ctx):
        results = await asyncio.gather(*(ctx.call("child", number) for number in range(6)))
        await ctx.send("b", "go")
        return results

    assert testing.run(app, apps=[child]) == [0, 2, 4, 6, 8, 10]


def test_checkpoints_without_a_key_between_them_do_not_shift_keys(solo):
    async def role(ctx):
        position = ctx.restored or 0
        while position < 3:
            if position < 2:
                # A restored role continues after the first call, and takes the second for a repeat of it.
                await ctx.checkpoint(1)
            else:
                await ctx.step("key", lambda: effects.append(rekindle.idempotency_key()), idempotent=True)
            position += 1

    testing.run(solo(role, checkpoint_every=1), crash="everywhere")
    assert len(effects) > 1 and len(set(effects)) == 1
