"""A codec that gives equal values different encodings, as encryption with a random nonce does."""

import os
from dataclasses import dataclass

import pytest
from helpers.journals import write_edition

import rekindle
from rekindle import testing
from rekindle.codecs import custom


class Plain:
    def __init__(self, text):
        self.text = text


class Slotted:
    __slots__ = ("text",)

    def __init__(self, text):
        self.text = text


@dataclass
class Record:
    text: str


@pytest.fixture(params=[Plain, Slotted, Record])
def secret(request, monkeypatch):
    cls = request.param
    monkeypatch.setattr(custom, "_registered", {})
    rekindle.register_codec(cls, lambda it: os.urandom(8).hex() + it.text[::-1], lambda text: cls(text[:15:-1]))
    yield cls
    for clear in custom.on_register:
        clear()


def reveal(value, _amount=0):
    return (value["pins"][0] if isinstance(value, dict) else value).text


@pytest.mark.parametrize("edition", [2, 3])
def test_steps_and_children_replay(monkeypatch, secret, edition):
    write_edition(monkeypatch, edition)
    app = rekindle.App("secrets")

    @app.workflow
    async def child(ctx, pin: secret):
        return pin.text

    @app.workflow
    async def main(ctx, pin: secret):
        made = await ctx.step("make", secret, "made", idempotent=True, compensate=reveal)
        texts = [await ctx.step("reveal", reveal, it, idempotent=True) for it in (pin, {"pins": [made]})]
        return [*texts, await ctx.call(child, secret("own"))]

    assert testing.run(main, secret("1234"), crash="everywhere") == ["1234", "made", "own"]


def test_it_is_refused_as_the_subject_of_a_question(secret):
    @rekindle.App("secrets").workflow
    async def main(ctx):
        with pytest.raises(rekindle.UsageError, match="each replay would ask a new question"):
            await ctx.signal("approve", about={"pin": secret("1234")})
        return "refused"

    assert testing.run(main) == "refused"


def test_it_is_refused_in_the_question_of_a_link(secret, make_app):
    app = make_app("ask(Any) from a to b; yes() from b to a;")
    app.external("b")

    @app.role()
    async def a(ctx):
        with pytest.raises(rekindle.UsageError, match="each replay would make another link"):
            await ctx.link("b", "ask", {"pin": secret("1234")})
        return (await ctx.ask("b", "ask")).label

    assert testing.run(app, signals={"b": "yes"}) == "yes"


def test_a_compensation_runs(secret):
    undone = []

    @rekindle.App("secrets").workflow
    async def main(ctx, pin: secret):
        await ctx.step("use", reveal, pin, idempotent=True, compensate=lambda _: undone.append(pin.text))
        raise rekindle.TerminalError("declined")

    with pytest.raises(rekindle.SessionFailed):
        testing.run(main, secret("1234"))
    assert undone == ["1234"]


def test_the_other_arguments_are_still_compared(secret):
    amounts = iter(range(99))

    @rekindle.App("secrets").workflow
    async def main(ctx):
        await ctx.step("reveal", reveal, secret("1234"), next(amounts), idempotent=True)

    with pytest.raises(testing.Nondeterminism, match="_amount"):
        testing.run(main, crash="everywhere")


def test_a_message_replays_and_the_rest_of_it_is_compared(secret, make_app):
    def pay(amount):
        app = make_app("go() from a to b; done() from b to a;")

        @app.role("a")
        async def a(ctx):
            await ctx.send("b", "go", [secret("1234"), amount()])
            return (await ctx.receive("b")).payload

        @app.role("b")
        async def b(ctx):
            await ctx.send("a", "done", (await ctx.receive("a")).payload[0][:15:-1])

        return testing.run(app, crash="everywhere")

    assert pay(lambda: 5) == "1234"
    with pytest.raises(testing.Nondeterminism, match="another payload"):
        pay(iter(range(99)).__next__)
