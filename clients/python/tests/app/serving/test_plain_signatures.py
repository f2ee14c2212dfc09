"""The shortcut for plain calls must give the signatures that journals already have."""

import rekindle
from rekindle.worker.steps import signatures
from tools.cluster import TIMEOUT


def pair(one, öther):
    pass


def with_default(one, other=2):
    pass


def with_rest(one, *others):
    pass


def test_the_shortcut_agrees_with_the_whole_walk(cluster, monkeypatch):
    app, shortcut, walk, compared = rekindle.App("plain-signatures", edition=2), signatures._of_plain_step, signatures.of_step, []
    values = [None, True, 2, 1.5, "é", {"b": [1], "a": {}}, [0] * 5000, 1 << 80, (1, 2), {1: 2}, {3}, b"x"]

    def sign(call, opaque_calls):
        compared.append((shortcut(call), walk(call, opaque_calls)))
        return compared[-1][1]

    monkeypatch.setattr(signatures, "_of_plain_step", lambda call: None)
    monkeypatch.setattr(signatures, "of_step", sign)

    @app.workflow
    async def flow(ctx):
        for function in (pair, with_default, with_rest):
            for value in [*values, ctx]:
                await ctx.step("call", function, value, value)
                await rekindle.step(function)(1, value)

    with app.serve(endpoints=cluster.endpoints) as client:
        client.start(flow).result(TIMEOUT, or_paused=True)
    taken = [(short, whole) for short, whole in compared if short is not None]
    assert len(taken) >= 12
    assert [short for short, _ in taken] == [whole for _, whole in taken]
