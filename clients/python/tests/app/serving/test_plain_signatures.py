"""The shortcut for plain calls must give the signatures that journals already have."""

import pytest
from helpers.journals import write_edition

import rekindle
from rekindle.worker.steps import signatures
from tools.cluster import TIMEOUT


def pair(one, öther):
    pass


def with_default(one, other=2):
    pass


def with_rest(one, *others):
    pass


@pytest.mark.parametrize("edition", [2, 3])
def test_the_shortcut_agrees_with_the_whole_walk(cluster, monkeypatch, edition):
    write_edition(monkeypatch, edition)
    app, walk, compared = rekindle.App(f"plain-signatures-{edition}"), signatures.of_step, []
    values = [None, True, 2, 1.5, "é", {"b": [1], "a": {}}, [0] * 5000, 1 << 80, (1, 2), {1: 2}, {3}, b"x"]

    def sign(call, opaque_calls):
        short = walk(call, opaque_calls)
        with monkeypatch.context() as patch:
            patch.setattr(signatures, "_plain_form", lambda *_: None)
            compared.append((short, walk(call, opaque_calls)))
        return short

    monkeypatch.setattr(signatures, "of_step", sign)

    @app.workflow
    async def flow(ctx):
        for function in (pair, with_default, with_rest):
            for value in [*values, ctx]:
                await ctx.step("call", function, value, value)
                await rekindle.step(function)(1, value)

    with app.serve(endpoints=cluster.endpoints) as client:
        client.start(flow).result(TIMEOUT, or_paused=True)
    assert signatures._plain_form(pair, 2) is not None and len(compared) == 6 * (len(values) + 1)
    assert [short for short, _ in compared] == [whole for _, whole in compared]
